//! Works out what happens to a cluster when parts of it fail, without a running cluster.
//!
//! Answers: [`Play`]: what happens after given faults, in order, and how it ends. [`survey()`]: which losses a cluster
//! does not survive. [`outages`]: how long each service can be down at most.
//!
//! Input: a [`Spec`](hafen_model::Spec), and a state or the healthy one ([`healthy()`]). Output: values; nothing is
//! changed. `plan::assign` and `plan::order` decide what runs where. A leader runs the same code, so this module has no
//! rules of its own.
//!
//! Invariants: the same input gives the same output. Each resource without a home comes with the lines of the manifests
//! that are the reason.
//!
//! Deliberately absent: everything that a plan cannot know. Agents and devices succeed unless a fault says otherwise.
//! Every copy of a promotable clone may be promoted, those with the data first. Networks carry only the traffic between
//! nodes, so the loss of a link takes away no fencing device and no service.
//!
//! Files: `healthy`: the state of a healthy cluster · `agents`: the attributes that agents set · `links`: which nodes
//! hear each other · `play`: one sequence of faults · `homes`: which resources have a home · `scenario`: sequences
//! with an expected result · `survey`: every loss of up to a given number of parts, `equal`: which of these losses have
//! the same effect · `outage`: the longest time down · `findings`: the results of `survey` and `outage` as findings
//! about manifests.

mod agents;
mod equal;
mod findings;
mod healthy;
mod homes;
mod inquiry;
mod links;
mod outage;
mod play;
mod scenario;
mod survey;

pub use agents::catch_up_copies;
pub use findings::{check_promises, findings};
pub use healthy::healthy;
pub use homes::{Bar, Homeless, Homes, Lack};
pub use links::{Broken, Reach, reach};
pub use outage::{Outage, Sum, Worst, outages};
pub use play::{Ending, Happened, Play, StoryEvent};
pub use scenario::{Tried, try_scenario};
pub use survey::{
    Among, Found, MOST_LOSSES, Part, Runner, Survival, Terms, TooMany, one_by_one, single_losses, survey,
};

#[cfg(test)]
mod tests;
