//! The dependency graph of transactions, and its cycles.

use std::collections::VecDeque;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DependencyKind {
    /// ww: `to` appended after `from`.
    WriteWrite,
    /// wr: `to` read an append of `from`.
    WriteRead,
    /// rw: `from` did not see an append of `to`.
    ReadWrite,
    /// Real time: `from` had completed before `to` started.
    RealTime,
}

/// A dependency between two transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Edge {
    pub(super) from: u32,
    pub(super) to: u32,
    pub(super) why: DependencyKind,
    /// The list that shows the dependency; unused for real time.
    pub(super) list: u32,
    /// The value that shows the dependency.
    pub(super) value: u64,
}

/// The dependency graph. Finding cycles takes linear time; the extra search that distinguishes G-single from
/// G2 has a step budget.
pub(super) struct Graph {
    /// Sorted by source.
    edges: Vec<Edge>,
    /// For each node, the index of its first edge in `edges`. A final extra element holds the number of
    /// edges.
    starts: Vec<usize>,
    /// Number of visited edges.
    pub(super) steps: u64,
}

/// The kinds of edges that a search follows.
pub(super) type DependencyKinds<'a> = &'a [DependencyKind];

impl Graph {
    /// The graph of these edges. Self-loops are dropped.
    pub(super) fn new(nodes: usize, mut edges: Vec<Edge>) -> Self {
        edges.retain(|edge| edge.from != edge.to);
        edges.sort_unstable();
        edges.dedup_by_key(|edge| (edge.from, edge.to, edge.why));
        let mut starts = vec![0; nodes + 1];
        for edge in &edges {
            starts[edge.from as usize + 1] += 1;
        }
        for node in 0..nodes {
            starts[node + 1] += starts[node];
        }
        Self {
            edges,
            starts,
            steps: 0,
        }
    }

    fn nodes(&self) -> usize {
        self.starts.len() - 1
    }

    fn out(&self, node: u32) -> std::ops::Range<usize> {
        self.starts[node as usize]..self.starts[node as usize + 1]
    }

    /// The number of edges.
    pub(super) fn len(&self) -> usize {
        self.edges.len()
    }

    /// Strongly connected components with more than one node, by Tarjan's algorithm. Iterative, because
    /// recursion over a long history would overflow the stack.
    pub(super) fn components(&mut self, follow: DependencyKinds<'_>) -> Vec<Vec<u32>> {
        const NEW: u32 = u32::MAX;
        let nodes = self.nodes();
        let mut order = vec![NEW; nodes];
        let mut low = vec![0_u32; nodes];
        let mut open = vec![false; nodes];
        let (mut stack, mut found, mut count) = (Vec::new(), Vec::new(), 0_u32);
        for root in 0..nodes as u32 {
            if order[root as usize] != NEW {
                continue;
            }
            let mut path = vec![(root, self.out(root))];
            (order[root as usize], low[root as usize]) = (count, count);
            (count, open[root as usize]) = (count + 1, true);
            stack.push(root);
            while let Some((node, rest)) = path.last_mut() {
                let node = *node as usize;
                if let Some(index) = rest.next() {
                    self.steps += 1;
                    let Edge { to, why, .. } = self.edges[index];
                    let next = to as usize;
                    if !follow.contains(&why) {
                    } else if order[next] == NEW {
                        (order[next], low[next]) = (count, count);
                        (count, open[next]) = (count + 1, true);
                        stack.push(to);
                        path.push((to, self.out(to)));
                    } else if open[next] {
                        low[node] = low[node].min(order[next]);
                    }
                    continue;
                }
                path.pop();
                if let Some((parent, _)) = path.last() {
                    let parent = *parent as usize;
                    low[parent] = low[parent].min(low[node]);
                }
                if low[node] == order[node] {
                    let mut component = Vec::new();
                    while let Some(member) = stack.pop() {
                        open[member as usize] = false;
                        component.push(member);
                        if member as usize == node {
                            break;
                        }
                    }
                    if component.len() > 1 {
                        component.sort_unstable();
                        found.push(component);
                    }
                }
            }
        }
        found
    }

    /// The edges of one kind within a component.
    pub(super) fn between<'a>(
        &'a self,
        component: &'a [u32],
        why: DependencyKind,
    ) -> impl Iterator<Item = Edge> + 'a {
        component
            .iter()
            .flat_map(|node| &self.edges[self.out(*node)])
            .filter(move |edge| edge.why == why && component.binary_search(&edge.to).is_ok())
            .copied()
    }

    /// A shortest path between two nodes, or from a node to itself, that stays inside the sorted set
    /// `within`. None if there is no such path, or if the search visits more than `most` edges.
    pub(super) fn shortest_path(
        &mut self,
        from: u32,
        to: u32,
        within: &[u32],
        follow: DependencyKinds<'_>,
        most: u64,
    ) -> Option<Vec<Edge>> {
        let mut reached: Vec<Option<usize>> = vec![None; within.len()];
        let mut queue = VecDeque::from([from]);
        let give_up = self.steps.saturating_add(most);
        while let Some(node) = queue.pop_front() {
            for index in self.out(node) {
                self.steps += 1;
                if self.steps > give_up {
                    return None;
                }
                let edge = self.edges[index];
                let Ok(next) = within.binary_search(&edge.to) else {
                    continue;
                };
                if !follow.contains(&edge.why) || reached[next].is_some() {
                    continue;
                }
                reached[next] = Some(index);
                if edge.to == to {
                    return Some(self.reconstruct_path(from, to, within, &reached));
                }
                queue.push_back(edge.to);
            }
        }
        None
    }

    /// Reconstructs the path from its end.
    fn reconstruct_path(&self, from: u32, to: u32, within: &[u32], reached: &[Option<usize>]) -> Vec<Edge> {
        let mut path = Vec::new();
        let mut at = to;
        while let Some(index) = within.binary_search(&at).ok().and_then(|node| reached[node]) {
            path.push(self.edges[index]);
            at = self.edges[index].from;
            if at == from {
                break;
            }
        }
        path.reverse();
        path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edge(from: u32, to: u32, why: DependencyKind) -> Edge {
        Edge {
            from,
            to,
            why,
            list: 0,
            value: 0,
        }
    }

    #[test]
    fn cycle_search_follows_only_the_given_edge_kinds() {
        use DependencyKind::{ReadWrite, WriteRead, WriteWrite};
        let edges = vec![
            edge(0, 1, WriteWrite),
            edge(1, 2, WriteRead),
            edge(2, 0, WriteWrite),
            edge(2, 3, WriteWrite),
            edge(3, 4, ReadWrite),
            edge(4, 3, WriteWrite),
            edge(5, 5, WriteWrite),
        ];
        let mut graph = Graph::new(6, edges);
        assert_eq!(graph.components(&[WriteWrite]), Vec::<Vec<u32>>::new());
        assert_eq!(graph.components(&[WriteWrite, WriteRead]), [[0, 1, 2]]);
        assert_eq!(
            graph.components(&[WriteWrite, WriteRead, ReadWrite]),
            [vec![3, 4], vec![0, 1, 2]]
        );
        let path = graph
            .shortest_path(1, 1, &[0, 1, 2], &[WriteWrite, WriteRead], 100)
            .unwrap();
        assert_eq!(path.iter().map(|edge| edge.from).collect::<Vec<_>>(), [1, 2, 0]);
        assert_eq!(
            graph.shortest_path(1, 1, &[0, 1, 2], &[WriteWrite, WriteRead], 1),
            None
        );
        assert_eq!(
            graph.shortest_path(3, 0, &[0, 3, 4], &[WriteWrite, ReadWrite], 100),
            None
        );
        assert_eq!(graph.between(&[3, 4], ReadWrite).count(), 1);
    }

    #[test]
    fn a_long_chain_does_not_need_a_deep_stack() {
        let nodes = 200_000;
        let edges = (1..nodes)
            .map(|node| edge(node - 1, node, DependencyKind::RealTime))
            .collect();
        let mut graph = Graph::new(nodes as usize, edges);
        assert!(graph.components(&[DependencyKind::RealTime]).is_empty());
        assert_eq!(graph.steps, u64::from(nodes) - 1);
    }
}
