//! Another signer goes on with the key, above a height that was agreed on or that was exported, while the cluster keeps
//! its disks. Nothing that the other one may sign is ever signed here, whoever joins, and whatever a disk forgets.
//!
//! One content at each height: whatever is signed on both sides is signed twice. State recovery is one step, since the
//! model around it has shown what its answers are worth.

mod cases;
mod steps;

type Member = usize;
type Height = u8;

/// Heights are 1 and up to this.
const HIGHEST: Height = 2;
const NO_CEILING: Height = Height::MAX;
/// The ceiling of a chain that was handed over: nothing is signed at all.
const HANDED_OVER: Height = 0;

/// What can be taken out of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Who gets a share takes over the ceiling.
    JoinsBelow,
    /// So does a member whose disk went back, though its file is whole.
    RecoversBelow,
    /// So does one whose state was lost and made anew (`state rejoin`, `state init`).
    BeginsBelow,
    /// One more must tell a limit than may lie.
    OneMoreThanLie,
    /// But not more than there are while as many are silent as may be down.
    NoMoreThanStop,
    /// `state trust-disk` counts for one start.
    TrustOnce,
    /// `state export` needs a proven disk.
    ProvenExport,
    /// Where a member may lie, or have an older disk, all are exported from.
    AllExported,
    /// An export leaves a mark, with which a member signs nothing.
    ExportMarks,
    /// The mark counts whatever others have signed.
    MarkStays,
    /// `state raise` takes it away, above all that the other signer has signed.
    RaisedAbove,
}

#[derive(Clone, Copy, Debug)]
pub struct List {
    pub members: &'static [Member],
    pub threshold: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// All members were told a ceiling, above which the other one signs.
    Ceiling(Height),
    /// It signs above the highest export, and later the chain comes back.
    Exports,
}

#[derive(Clone, Copy, Debug)]
pub struct AnotherSigner {
    pub way: Way,
    /// Who holds shares, one list after the other.
    pub lists: &'static [List],
    /// How often a member has to ask the others, one at a time.
    pub recoveries: u8,
    /// Whether disks forget something then.
    pub forgets: bool,
    pub liar: Option<Member>,
    pub without: Option<Condition>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Disk {
    signed: Height,
    /// It knows what it has signed there, and gives it again.
    is_known: bool,
    ceiling: Height,
}

impl Disk {
    const NEW: Self = Self { signed: 0, is_known: true, ceiling: NO_CEILING };

    const fn is_handed_over(&self) -> bool {
        self.ceiling == HANDED_OVER
    }
}

impl List {
    /// How many may lie without a double sign.
    const fn may_lie(&self) -> usize {
        2 * self.threshold - self.members.len() - 1
    }

    const fn may_stop(&self) -> usize {
        self.members.len() - self.threshold
    }
}

impl AnotherSigner {
    fn keeps(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }

    /// How many members have to be exported from.
    fn exports(&self, list: List) -> usize {
        let is_all = list.may_lie() > 0 && self.keeps(Condition::AllExported);
        if is_all { list.members.len() } else { list.may_stop() + 1 }
    }

    /// How many have to tell a limit.
    fn tellers(&self, list: List) -> usize {
        match self.without {
            Some(Condition::OneMoreThanLie) => 1,
            Some(Condition::NoMoreThanStop) => list.may_lie() + 1,
            _ => list.may_lie().min(list.may_stop()) + 1,
        }
    }

    /// What these members tell: a liar says whatever it likes.
    fn told(&self, state: &steps::State, members: &[Member]) -> Vec<Vec<Disk>> {
        let honest = members.iter().filter(|it| Some(**it) != self.liar);
        let honest: Vec<Disk> = honest.map(|it| state.disks[*it]).collect();
        if honest.len() == members.len() {
            return vec![honest];
        }
        let lies = [HANDED_OVER, NO_CEILING].map(|ceiling| Disk { ceiling, ..Disk::NEW });
        lies.map(|lie| honest.iter().copied().chain([lie]).collect()).to_vec()
    }

    /// The own record and those that others tell, in one. `limits` is whether what limits a signature is taken over, too.
    fn merge(&self, own: Disk, told: &[Disk], list: List, limits: bool) -> Disk {
        let all = || told.iter().chain([&own]);
        let signed = all().map(|disk| disk.signed).max().unwrap_or(0);
        let is_known = all().all(|disk| disk.signed < signed || disk.is_known);
        let own = Disk { signed, is_known, ..own };
        if !limits {
            return own;
        }
        let tellers = self.tellers(list);
        let (marked, unmarked): (Vec<Disk>, Vec<Disk>) =
            told.iter().copied().partition(Disk::is_handed_over);
        let is_marked = own.is_handed_over() || marked.len() >= tellers;
        // As many as sign were never marked, or were told since what the other signer has signed.
        let is_back = unmarked.len() >= list.threshold;
        let highest = |all: &[Disk]| all.iter().map(|disk| disk.signed).max();
        let is_outdone = !self.keeps(Condition::MarkStays) && highest(&unmarked) > highest(&marked);
        if is_marked && !is_back && !is_outdone {
            return Disk { ceiling: HANDED_OVER, ..own };
        }
        let mut ceilings: Vec<Height> = unmarked.iter().map(|disk| disk.ceiling).collect();
        ceilings.sort_unstable();
        let lowest = ceilings.get(tellers - 1).copied().unwrap_or(NO_CEILING);
        let present = if own.is_handed_over() { NO_CEILING } else { own.ceiling };
        Disk { ceiling: present.min(lowest), ..own }
    }
}
