//! One timeline of a node that takes its place again.

use ogel_ids::{Generation, NodeId, ObjectStoreId};
use quorum::{Join, JoinError, Member, Membership, MembershipError, PeerStatus};

use super::{
    Step,
    pull::{PullError, pull},
};
use crate::{
    peers::{
        ask::{self, AskError},
        report::{Report, ReportError},
    },
    registry::{InstallError, Registry},
    timeline_key::TimelineKey,
};

/// Why the timeline is not taken over. Nothing that was done needs to be undone; try again.
#[derive(Debug, thiserror::Error)]
enum RejoinError {
    /// Its copy here is damaged, and it is not a new store.
    #[error(
        "{0}; a corrupt control file cannot be repaired: give this node an empty directory, which makes it a new \
         member"
    )]
    Damaged(String),
    /// Nobody has it.
    #[error("no other reachable safekeeper has the timeline")]
    Nowhere,
    /// A survivor is not configured.
    #[error("safekeeper {0} is a member but not in --peers: add it")]
    UnknownPeer(NodeId),
    /// A survivor does not answer, or refuses.
    #[error("safekeeper {node}: {error}; all other members must run and have the timeline")]
    Survivor {
        /// Which.
        node: NodeId,
        /// What is wrong.
        error: Box<AskError>,
    },
    /// A survivor's answer.
    #[error(transparent)]
    Report(#[from] ReportError),
    /// The membership.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// The core says no.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// Two of the others speak of different timelines.
    #[error("safekeepers {0} and {1} disagree about the timeline's parameters: find out which is right")]
    Contradiction(NodeId, NodeId),
    /// What it calls archived is not archived for this node.
    #[error(
        "safekeeper {node} archives WAL in the object store {theirs}, this one in {ours}: set OGEL_REMOTE (--remote) to the same store everywhere"
    )]
    OtherStore {
        /// Who has the WAL.
        node: NodeId,
        /// Identity of its store.
        theirs: ObjectStoreId,
        /// Identity of this node's.
        ours: ObjectStoreId,
    },
    /// The copy.
    #[error(transparent)]
    Pull(#[from] PullError),
    /// The copy is not taken.
    #[error(transparent)]
    Install(#[from] InstallError),
}

/// Takes it over, as far as it goes.
pub async fn rejoin(registry: &Registry, key: TimelineKey, say: &impl Fn(Step)) -> Step {
    match take_over(registry, key, say).await {
        Ok(step) => step,
        Err(error) => Step::Failed { error: error.to_string() },
    }
}

async fn take_over(registry: &Registry, key: TimelineKey, say: &impl Fn(Step)) -> Result<Step, RejoinError> {
    if registry.is_deleted(key) {
        return Ok(Step::Deleted);
    }
    if registry.is_here(key) {
        let opened = registry.get(key).await;
        return opened.map(|_| Step::Present).map_err(|refused| RejoinError::Damaged(refused.text));
    }
    say(Step::Adopting);
    let me = registry.shared().me;
    let Some(target) = next_membership(registry, key, me).await? else { return Ok(Step::NotAMember) };
    let mut reports = Vec::new();
    for node in survivors(&target, me).into_iter().filter(|_| !target.is_first()) {
        adopt(registry, key, node, &target).await?;
    }
    for node in survivors(&target, me) {
        match report(registry, key, node).await {
            // That member has missed the timeline too, or has lost its disk and waits for this one to rejoin.
            Err(RejoinError::Survivor { error, .. }) if target.is_first() && error.lacks_timeline() => {}
            report => reports.push((node, report?)),
        }
    }
    let identity = match &reports[..] {
        [] => return Err(RejoinError::Nowhere),
        [(first, report), others @ ..] => {
            let identity = report.identity(key)?;
            for (other, report) in others {
                if report.identity(key)? != identity {
                    return Err(RejoinError::Contradiction(*first, *other));
                }
            }
            identity
        }
    };
    let others: Vec<(PeerStatus, Membership)> =
        reports.iter().map(|(_, report)| report.status()).collect::<Result<_, _>>()?;
    let join = Join::plan(me, &target, identity, &others)?;
    let source = reports.iter().find(|(node, _)| *node == join.source).ok_or(RejoinError::Nowhere)?;
    if let (Some(theirs), Some(ours)) = (source.1.object_store, registry.shared().object_store())
        && theirs != ours
    {
        return Err(RejoinError::OtherStore { node: join.source, theirs, ours });
    }
    let address = registry.peers().address(join.source).ok_or(RejoinError::UnknownPeer(join.source))?;
    tracing::info!(
        timeline = %key, source = %join.source, to = %join.flush_lsn, generation = %target.generation(),
        "copying the timeline's WAL from a peer"
    );
    let first = source.1.first_copied_lsn(registry.shared().floor(key).await.unwrap_or_default());
    let built = pull(registry, key, &join, first, address, &|done_bytes, total_bytes| {
        say(Step::Pulling { done_bytes, total_bytes });
    })
    .await?;
    registry.install(key, built).await?;
    tracing::info!(timeline = %key, generation = %target.generation(), "this safekeeper is now a member of the timeline");
    Ok(Step::Joined { generation: target.generation().0 })
}

fn survivors(membership: &Membership, me: Member) -> Vec<NodeId> {
    membership.all().filter(|&member| member != me).map(|member| member.node_id).collect()
}

/// The membership that names this store: the newest one, or the one after it, made the same way every time it is made. Everybody
/// else has adopted the newest when this returns.
async fn next_membership(registry: &Registry, key: TimelineKey, me: Member) -> Result<Option<Membership>, RejoinError> {
    let mut newest: Option<Membership> = None;
    for (_, address) in registry.peers().addresses() {
        if let Ok(report) = ask::report(&address, key).await {
            let (_, theirs) = report.status()?;
            newest = newest.into_iter().chain([theirs]).max_by_key(Membership::generation);
        }
    }
    let newest = newest.ok_or(RejoinError::Nowhere)?;
    if newest.contains(me) {
        return Ok(Some(newest));
    }
    if !newest.all().any(|member| member.node_id == me.node_id) {
        return Ok(None);
    }
    for node in survivors(&newest, me).into_iter().filter(|&node| node != me.node_id) {
        adopt(registry, key, node, &newest).await?;
    }
    let generation = Generation(newest.generation().0.saturating_add(1));
    let replaced = |member: &Member| if member.node_id == me.node_id { me } else { *member };
    let members = newest.members().iter().map(replaced).collect();
    Ok(Some(Membership::new(generation, members, None)?))
}

async fn adopt(registry: &Registry, key: TimelineKey, node: NodeId, to: &Membership) -> Result<(), RejoinError> {
    let address = registry.peers().address(node).ok_or(RejoinError::UnknownPeer(node))?;
    ask::adopt(&address, key, to).await.map_err(|error| RejoinError::Survivor { node, error: error.into() })
}

async fn report(registry: &Registry, key: TimelineKey, node: NodeId) -> Result<Report, RejoinError> {
    let address = registry.peers().address(node).ok_or(RejoinError::UnknownPeer(node))?;
    ask::report(&address, key).await.map_err(|error| RejoinError::Survivor { node, error: error.into() })
}
