//! The names that earlier releases gave to the entry points of this crate, and to their types.

pub use crate::{
    AgentOutcome as Outcome, FileSetId as SetId, FileStatus as Fitness, InstanceDefinition as Definition,
    ManifestListing as Listing, ServicePlacements as Places,
};

use crate::git::signing::{SignatureRule, SignedPathMatcher};
use crate::{DeviceId, Resource, ResourceId, SecretRef, Spec};
use std::collections::BTreeMap;

/// Defines a deprecated method for each row `previous_name => name(arguments) -> result;`.
#[doc(hidden)]
#[macro_export]
macro_rules! renamed_methods {
    ($($previous:ident => $name:ident $(<$lifetime:lifetime>)? ($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(
            #[doc = concat!("Use [`Self::", stringify!($name), "`] instead.")]
            #[deprecated = "it was renamed; its documentation has the new name"]
            pub fn $previous $(<$lifetime>)? ($($argument: $type),*) $(-> $result)? {
                Self::$name($($argument),*)
            }
        )*
    };
}

impl Spec {
    renamed_methods! {
        has_same_extras => has_same_extension_settings(self: &Self, other: &Self, resource: &ResourceId) -> bool;
        unrun => unsupported_reason(self: &Self, name: &ResourceId, resource: &Resource) -> Option<String>;
        unproven_devices => devices_with_unreliable_off(self: &Self) -> BTreeMap<DeviceId, String>;
    }
}

impl SecretRef {
    renamed_methods! {
        comparable => comparison_key(self: &Self) -> String;
        is_like => is_equivalent(self: &Self, other: &Self) -> bool;
    }
}

impl SignatureRule {
    renamed_methods! {
        covered => path_matcher(self: &Self) -> SignedPathMatcher;
    }

    #[deprecated = "use `path_matcher`"]
    pub fn covers(&self, path: &[u8]) -> bool {
        self.path_matcher().matches(path)
    }
}

impl SignedPathMatcher {
    renamed_methods! {
        has => matches(self: &Self, path: &[u8]) -> bool;
    }
}
