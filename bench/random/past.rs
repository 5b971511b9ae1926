//! What has happened to a resource on a node of a random cluster.

use super::history::{self, Operation};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Past {
    Runs,
    Promoted,
    /// The last monitor found it failed.
    Failed,
    /// Its stop failed.
    WillNotStop,
    /// The first half of a live migration has ended on this node, well or not.
    Left {
        route: Route,
        well: bool,
    },
    /// The second half has ended on this node. The source is not yet cleaned up.
    Arrived {
        route: Route,
        well: bool,
    },
}

/// The ends of a live migration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub from: String,
    pub to: String,
}

impl Route {
    fn operation(&self, what: &'static str, node: &str, well: bool) -> Operation {
        let more = format!(" migrate_source=\"{}\" migrate_target=\"{}\" on_node=\"{node}\"", self.from, self.to);
        let usual = Operation::new(what, 0, u8::from(!well));
        // Only their times order the operations of different nodes.
        Operation { more, expected: 0, at: usual.at + if node == self.from { 10 } else { 20 }, ..usual }
    }
}

impl Past {
    pub fn operations(&self) -> Vec<Operation> {
        let mut operations = history::running(*self == Self::Promoted);
        match self {
            Self::Runs | Self::Promoted => {}
            Self::Failed => operations.push(Operation { expected: 0, ..Operation::new("monitor", 10_000, 7) }),
            Self::WillNotStop => operations.push(Operation { expected: 0, ..Operation::new("stop", 0, 1) }),
            Self::Left { route, well } => operations.push(route.operation("migrate_to", &route.from, *well)),
            Self::Arrived { route, well } => operations = vec![route.operation("migrate_from", &route.to, *well)],
        }
        // Only the last result of a monitor is stored.
        if *self == Self::Failed {
            operations.remove(1);
        }
        operations
    }
}
