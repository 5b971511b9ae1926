//! The names that earlier releases gave to the entry points of this crate, and to their types.

pub use crate::{
    ClusterComponent as Part, ComponentKind as Among, HarmfulLoss as Found, JobRunner as Runner,
    MAX_LOSSES as MOST_LOSSES, SurveyOptions as Terms, SurvivalReport as Survival, TooManyLossCombinations as TooMany,
    UnplacedResource as Homeless, healthy_state as healthy, run_sequentially as one_by_one,
};

use crate::SurveyOptions;
use hafen_model::renamed_methods;

impl SurveyOptions {
    renamed_methods! {
        any => all_kinds(max_losses: usize) -> Self;
    }
}
