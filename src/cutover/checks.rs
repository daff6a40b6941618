//! Everything that is checked before the first change.

use std::collections::BTreeSet;
use std::fmt::Arguments;
use std::time::Instant;

use cosigner_net::node::Address;

use super::Result;
use super::cluster::{Cluster, address};
use super::node::{local_socket, parse_laddr};
use super::relays;
use super::remote::{Remote, on};
use super::request::{Node, Program, Signer};
use super::settings::SignerSettings;
use crate::types::PublicKey;

pub(super) struct Checks<'c, 'r> {
    pub(super) remote: &'c mut Remote<'r>,
    pub(super) key: &'c PublicKey,
    pub(super) note: fn(Arguments<'_>),
}

impl Checks<'_, '_> {
    /// Returns the address that the new signer dials.
    pub(super) fn staged(&mut self, cluster: &Cluster, is_rerun: bool) -> Result<Address> {
        let request = self.remote.request;
        cluster.check_ready()?;
        let laddr = self.path(cluster)?;

        match request.signing_node() {
            Some((node, signer)) => self.signing_node(node, signer, &laddr)?,
            None => request.nodes.iter().try_for_each(|node| self.remote_node(node, &laddr))?,
        }
        for signer in &request.signers {
            self.remote.describe_unit(signer)?.check_can_disable().map_err(on(&signer.host))?;
        }
        let before = self.remote.states(self.key)?;
        request.signers.iter().try_for_each(|signer| self.signer_settings(signer))?;

        let deadline = Instant::now() + request.watch();
        while !is_rerun && self.remote.states(self.key)? == before {
            if Instant::now() >= deadline {
                return Err(format!(
                    "the old signer has not signed for {} s. Check the paths, raise --watch, or \
                     cut over by hand",
                    request.watch().as_secs()
                ));
            }
            self.remote.ssh.pause()?;
        }
        Ok(laddr)
    }

    pub(super) fn active(&mut self) -> Result<()> {
        let request = self.remote.request;
        for node in &request.nodes {
            if self.remote.node_settings(node)?.laddr().is_empty() {
                return Err(
                    "the node has no priv_validator_laddr, so it signs with its own key file"
                        .into(),
                );
            }
        }
        for signer in request.signers.iter().filter(|_| request.signing_node().is_none()) {
            self.remote.unit_state(signer)?.check_stopped().map_err(on(&signer.host))?;
        }
        Ok(())
    }

    fn path(&mut self, cluster: &Cluster) -> Result<Address> {
        let request = self.remote.request;
        let mut found = Vec::new();
        for cosigner in &cluster.0 {
            // `doctor` also fails for problems that do not prevent a cutover.
            let json = self.remote.ssh.call(&cosigner.host, &["doctor", &request.home])?.output;
            let is_direct = request.direct_laddr.is_some();
            found.extend(relays::verified(cosigner, &json, &request.chain, is_direct)?);
        }
        parse_laddr(
            request.direct_laddr.as_deref().map_or_else(|| relays::common_laddr(&found), Ok)?,
        )
    }

    fn signing_node(&mut self, node: &Node, signer: &Signer, laddr: &Address) -> Result<()> {
        let Node { host, directory } = node;
        self.remote.node_settings(node)?.check_can_switch(laddr).map_err(on(host))?;
        self.remote.ssh.run(host, &["check_node_files", directory, &address(self.key)])?;

        let machine = self.remote.machine(host)?;
        let user = self.remote.ssh.run(host, &["data_user", &signer.unit, directory])?;
        if self.remote.unit_state(signer)?.main_pid().is_some()
            && !machine.has_network_namespace(user.trim())
        {
            return Err(format!(
                "unit {} has no file open in {directory}/data, so it is not this node",
                signer.unit
            ));
        }

        if let Address::Unix(path) = laddr {
            self.remote.ssh.run(host, &["check_socket_is_free", &path.to_string_lossy()])?;
        } else if machine.is_in_use(local_socket(laddr, &machine)?) {
            return Err(format!(
                "{laddr} is in use, possibly by another node. See `relay init --node`"
            ));
        }
        Ok(())
    }

    fn remote_node(&mut self, node: &Node, laddr: &Address) -> Result<()> {
        let settings = self.remote.node_settings(node)?;
        settings.check_listens_at(laddr, &self.remote.machine(&node.host)?)?;
        let address = address(self.key);
        match self.remote.node_report(node, &settings)? {
            None => (self.note)(format_args!(
                "WARNING: the node's RPC did not reply, so its key was not compared with {address}."
            )),
            Some(report) if report.validator == self.key.address() => {}
            Some(_) => {
                return Err(format!(
                    "the node's validator does not have the cosigners' key, {address}"
                ));
            }
        }
        Ok(())
    }

    fn signer_settings(&mut self, Signer { host, unit, file }: &Signer) -> Result<()> {
        let request = self.remote.request;
        let chain = &request.chain;
        let settings = match request.program {
            Program::Cometbft => return Ok(()),
            Program::Horcrux => {
                let home = format!("{}/..", file.rsplit_once('/').map_or(".", |(state, _)| state));
                let fields = self.remote.fields(host, &["horcrux_settings", unit, &home])?;
                let listed = fields.all("thresholdMode.p2pAddr").count();
                let named: BTreeSet<_> =
                    request.signers.iter().map(|it| it.host.rsplit('@').next()).collect();
                if listed != named.len() {
                    return Err(format!(
                        "Horcrux has {listed} machines. Pass --signer for each of them"
                    ));
                }
                return Ok(());
            }
            Program::Tmkms => SignerSettings::from_tmkms(
                &self.remote.ssh.run(host, &["tmkms_settings", unit])?,
                chain,
            )?,
            Program::Kms => {
                SignerSettings::from_kms(&self.remote.fields(host, &["kms_settings", unit])?, chain)
            }
            Program::Cometkms => SignerSettings::from_cometkms(
                &self.remote.fields(host, &["cometkms_settings", unit])?,
                chain,
            ),
        };
        settings.check_serves_only(chain, unit).map_err(on(host))
    }
}
