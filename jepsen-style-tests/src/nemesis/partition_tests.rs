//! The links that each partition cuts.

use super::*;
use crate::random::Seed;

fn links(shape: Shape, nodes: u64, seed: u64) -> (BTreeSet<Link>, String) {
    let layout = Layout {
        coordinators: nodes,
        participants: 3,
        replaced: 0,
    };
    let (links, what) = shape.links(layout, 1, &mut Seed(seed).stream("schedule"));
    let set: BTreeSet<Link> = links.iter().copied().collect();
    assert_eq!(set.len(), links.len(), "duplicate links in the partition: {what}");
    (set, what)
}

/// The number of hosts that a host cannot send to.
fn unreached(links: &BTreeSet<Link>, from: Host) -> usize {
    links.iter().filter(|link| link.from == from).count()
}

fn is_symmetric(links: &BTreeSet<Link>) -> bool {
    links.iter().all(|link| {
        links.contains(&Link {
            from: link.to,
            to: link.from,
        })
    })
}

#[test]
fn halves_cut_only_the_links_between_the_sides() {
    for seed in 0..20 {
        let (links, what) = links(Shape::Halves, 3, seed);
        assert!(is_symmetric(&links));
        // Seven hosts: three on one side, four on the other.
        assert_eq!(links.len(), 2 * 3 * 4, "{what}");
    }
}

#[test]
fn an_isolated_leader_neither_sends_nor_receives() {
    for shape in [Shape::Leader, Shape::Flapping] {
        let (links, _) = links(shape, 3, 1);
        assert!(is_symmetric(&links));
        assert_eq!(unreached(&links, node(1)), 6);
        assert_eq!(links.len(), 12);
    }
}

#[test]
fn a_one_way_partition_leaves_the_leader_receiving() {
    let (links, _) = links(Shape::OneWay, 3, 1);
    assert_eq!(unreached(&links, node(1)), 6);
    assert!(links.iter().all(|link| link.to != node(1)));
}

#[test]
fn a_minority_never_has_a_quorum() {
    for nodes in 3..=5 {
        let (links, what) = links(Shape::Minority, nodes, nodes);
        let alone = layout_nodes(nodes)
            .filter(|node| unreached(&links, *node) > 4)
            .count();
        assert!(alone >= 1 && alone * 2 < nodes as usize, "{what}");
    }
}

#[test]
fn a_ring_links_only_neighbours_and_with_three_nodes_is_open_at_the_leader() {
    let (five, what) = links(Shape::Ring, 5, 1);
    assert!(is_symmetric(&five));
    for node in layout_nodes(5) {
        assert_eq!(unreached(&five, node), 2, "{what}");
    }
    let (three, what) = links(Shape::Ring, 3, 1);
    assert!(is_symmetric(&three));
    assert_eq!(three.len(), 2, "{what}");
    // The cut is at the leader, because a cut between two followers has hardly any effect.
    assert_eq!(unreached(&three, node(1)), 1, "{what}");
}

#[test]
fn clients_lose_at_least_the_leader_and_other_links_are_intact() {
    for seed in 0..20 {
        let (links, _) = links(Shape::Clients, 3, seed);
        assert!(links.contains(&Link {
            from: Host::Clients,
            to: node(1)
        }));
        assert!(
            links
                .iter()
                .all(|link| link.from == Host::Clients || link.to == Host::Clients)
        );
    }
}

#[test]
fn an_isolated_participant_is_reachable_by_clients() {
    let (links, _) = links(Shape::Participants, 3, 1);
    // Three nodes and two participants, both ways.
    assert_eq!(links.len(), 10);
    assert!(
        links
            .iter()
            .all(|link| link.from != Host::Clients && link.to != Host::Clients)
    );
}

#[test]
fn a_partition_of_raft_leaves_the_old_leader_reachable_by_participants_and_clients() {
    let (links, _) = links(Shape::Raft, 3, 1);
    assert_eq!(links.len(), 4);
    let nodes: BTreeSet<Host> = layout_nodes(3).collect();
    assert!(
        links
            .iter()
            .all(|link| nodes.contains(&link.from) && nodes.contains(&link.to))
    );
}

fn layout_nodes(nodes: u64) -> impl Iterator<Item = Host> {
    (1..=nodes).map(node)
}
