//! A case: a cluster, and the events of its life. Its text repeats an episode, such as
//! `three nodes with PostgreSQL; n3 dies with its devices; change web; repair`.

use super::event::{Event, Service};
use hafen_sim::rng::Rng;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    ThreeNodes,
    FiveNodes,
    /// The third node runs no service.
    Witness,
    /// Three nodes without a fencing device.
    Watchdogs,
    DevicesAndWatchdogs,
    Pair,
}

impl Shape {
    pub const ALL: [Self; 6] =
        [Self::ThreeNodes, Self::Pair, Self::Watchdogs, Self::FiveNodes, Self::Witness, Self::DevicesAndWatchdogs];

    pub fn node_count(self) -> usize {
        match self {
            Self::Pair => 2,
            Self::ThreeNodes | Self::Witness | Self::Watchdogs | Self::DevicesAndWatchdogs => 3,
            Self::FiveNodes => 5,
        }
    }

    pub fn has_watchdogs(self) -> bool {
        matches!(self, Self::Watchdogs | Self::DevicesAndWatchdogs)
    }

    fn name(self) -> &'static str {
        match self {
            Self::ThreeNodes => "three nodes",
            Self::FiveNodes => "five nodes",
            Self::Witness => "witness",
            Self::Watchdogs => "watchdogs",
            Self::DevicesAndWatchdogs => "devices and watchdogs",
            Self::Pair => "pair",
        }
    }
}

/// What a cluster of any shape may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extra {
    Balancer,
    PostgreSql,
    Confirmation,
    /// It fetches its commits from `source.url`.
    Source,
    /// A fenced node stays off.
    PowerOff,
}

impl Extra {
    /// Each with its name, and its chance in percent.
    const ALL: [(Self, &str, usize); 5] = [
        (Self::Balancer, "a Balancer", 60),
        (Self::PostgreSql, "PostgreSQL", 60),
        (Self::Confirmation, "confirmation", 50),
        (Self::Source, "a source", 30),
        (Self::PowerOff, "power-off", 50),
    ];
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setup {
    pub shape: Shape,
    pub extras: BTreeSet<Extra>,
}

impl Setup {
    pub fn random(shape: Shape, rng: &mut Rng) -> Self {
        let mut extras = BTreeSet::new();
        for (extra, _, percent) in Extra::ALL {
            if rng.index_below(100) < percent {
                extras.insert(extra);
            }
        }
        Self { shape, extras }
    }

    pub fn has(&self, extra: Extra) -> bool {
        self.extras.contains(&extra)
    }

    /// The services that this cluster may ever have.
    pub fn services(&self) -> Vec<Service> {
        let mut services = Service::ALL.to_vec();
        services.retain(|service| match service {
            Service::Web | Service::Mail | Service::Wiki | Service::Dir => true,
            Service::Front => self.shape != Shape::Pair,
            Service::Shop => self.has(Extra::Balancer),
            Service::Orders => self.has(Extra::PostgreSql),
        });
        services
    }

    /// The nodes that the manifests allow for a service.
    pub fn eligible_nodes(&self, service: Service) -> std::ops::Range<usize> {
        if service == Service::Orders || self.shape == Shape::Witness { 0..2 } else { 0..self.shape.node_count() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Case {
    pub setup: Setup,
    pub events: Vec<Event>,
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.shape.name())?;
        let mut separator = " with ";
        for (extra, name, _) in Extra::ALL {
            if self.has(extra) {
                write!(f, "{separator}{name}")?;
                separator = ", ";
            }
        }
        Ok(())
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.setup)?;
        for event in &self.events {
            write!(f, "; {event}")?;
        }
        Ok(())
    }
}

impl FromStr for Setup {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (shape_name, extra_names) = text.split_once(" with ").unwrap_or((text, ""));
        let Some(shape) = Shape::ALL.into_iter().find(|shape| shape.name() == shape_name) else {
            return Err(format!("`{shape_name}` is none of: {}", Shape::ALL.map(Shape::name).join(", ")));
        };
        let mut extras = BTreeSet::new();
        for extra_name in extra_names.split_terminator(", ") {
            let Some((extra, ..)) = Extra::ALL.into_iter().find(|(_, name, _)| *name == extra_name) else {
                return Err(format!("`{extra_name}` is none of: {}", Extra::ALL.map(|(_, name, _)| name).join(", ")));
            };
            extras.insert(extra);
        }
        Ok(Self { shape, extras })
    }
}

impl FromStr for Case {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.split_terminator(';').map(str::trim);
        let setup = parts.next().unwrap_or_default().parse()?;
        Ok(Self { setup, events: parts.map(str::parse).collect::<Result<_, _>>()? })
    }
}
