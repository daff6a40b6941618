//! `share import`, into a stopped or a running cosigner.

use std::fs;
use std::path::PathBuf;

use cosigner::types::{ChainId, Height, MemberId};
use cosigner::watermark::{Record, Stored};
use cosigner_core::added_key::KeyOrigin;
use cosigner_engine::custody::{Adoption, Shard};
use cosigner_home::Home;
use cosigner_home::commands::share::{
    RunningMember, ShareImport, import_while_stopped, read_for_running,
};
use cosigner_home::config::render_cluster;
use cosigner_home::failure::Failure;
use cosigner_home::keystore::{ShareContent, ShareHead, seal_share};
use zeroize::Zeroizing;

use super::Operator;
use crate::image::write_private;
use crate::keys::deal;
use crate::setup::{HOOKS, PASSPHRASE, chain_table};
use crate::world::World;

#[derive(Clone, Debug)]
pub struct ShareFile {
    pub chain: ChainId,
    pub member: MemberId,
    name: PathBuf,
}

impl Operator {
    /// The import succeeds on each member, but only the last one adds the key.
    pub(super) async fn import_into_running(
        &self,
        file: ShareFile,
        origin: Option<KeyOrigin>,
    ) -> Option<()> {
        let ShareFile { chain, member, .. } = file.clone();
        let read = move |world: &mut World| {
            Some((world.read_shard(&file, origin)?, world.home_of(member).has_key(&file.chain)))
        };
        let (shard, had_key) = self.handle.with(read).await?;
        let adopt = self.run_in_process(member, |own| {
            let maker = own.share_maker();
            async move { maker.adopt(shard, &|_| {}).await }
        });
        let adoption = adopt.await?;

        let finish = move |world: &mut World| {
            let Adoption::Done(key) = adoption else { return world.reload_where_due() };

            // A repeat gives no share to a member whose joining has stopped halfway.
            let mut members = world.home_of(member).cluster().unwrap().signers();
            members.retain(|member| !had_key || key.verifying_shares.contains_key(member));
            if !members.iter().all(|member| world.home_of(*member).has_key(&chain)) {
                world.report_violation("a completed import gives each member a share", None);
            }
            world.reload_where_due();
        };
        self.handle.with(finish).await;
        Some(())
    }
}

impl World {
    /// Splits the key for a new chain, with a watermark at the chain's height. The product's
    /// `split-key` would use the system's random numbers.
    pub(super) fn write_share_files(&mut self, chain: &ChainId) -> Vec<ShareFile> {
        let current = self.newest_list();
        let (listed, shares) = deal(chain, self.initial_key.kind, &current, &mut self.rng);
        let key = listed.public_key.id();
        let list = current.with_key(listed).unwrap();

        let record =
            Record::floor(Height::new(self.chains.all[chain].height).unwrap(), self.wall(0));
        let floor = Stored { chain: chain.clone(), key, seq: 0, record }.to_bytes().unwrap();

        let write = |(member, share)| {
            let (members, serial) = (list.members_hash(), list.serial());
            let content = ShareContent {
                share: Zeroizing::new(share),
                floor: floor.clone(),
                list: render_cluster(&list),
                settings: chain_table(chain, &self.initial_key),
            };
            let head = ShareHead { member, members, serial, chain: chain.clone() };

            let name = PathBuf::from(format!("{chain}-{member}.share"));
            write_private(
                &self.root.join(&name),
                &seal_share(&head, &[content], PASSPHRASE).unwrap(),
            );
            ShareFile { chain: chain.clone(), member, name }
        };
        shares.into_iter().map(write).collect()
    }

    pub(super) fn import_into_stopped(
        &mut self,
        file: &ShareFile,
        origin: Option<KeyOrigin>,
    ) -> bool {
        let path = self.root.join(&file.name);
        let run = |home: &Home| import_while_stopped(home, &share_import(&path), origin);
        let is_done = self.run_on_home(file.member, "share import", run).is_some();

        if is_done && !self.home_of(file.member).is_configured(&file.chain) {
            self.report_violation("`share import` adds the chain that it reports", None);
        }
        is_done
    }

    /// Runs the command line's part of an import into a running cosigner.
    fn read_shard(&self, file: &ShareFile, origin: Option<KeyOrigin>) -> Option<Shard> {
        self.process_of(file.member)?;
        let (home, path) = (&self.home_of(file.member).dir, self.root.join(&file.name));

        // The command recognises a running cosigner by its lock and its socket.
        write_private(&home.control_socket(), &[]);
        let running = RunningMember::from_home(home).unwrap().unwrap();
        fs::remove_file(home.control_socket()).unwrap();

        let checked = read_for_running(&running, &share_import(&path))
            .and_then(|imports| running.check(imports, origin, HOOKS));
        let checked = checked.map_err(|failure: Failure| failure.message);
        self.log_refusal("share import", checked)?.1.into_shards().pop()
    }
}

fn share_import(file: &std::path::Path) -> ShareImport<'_> {
    ShareImport {
        file,
        passphrase: &|| Ok(PASSPHRASE.text.to_owned().into()),
        watermark: None,
        rpc: &|| Ok(None),
        check_chains: &|_| Ok(()),
        hooks: HOOKS,
    }
}
