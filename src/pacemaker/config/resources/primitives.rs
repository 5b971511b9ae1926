//! Reads a `primitive` element, with the settings that it inherits, and converts it to a [`Resource`].

use super::{
    CibPrimitive, INFINITE_FAIL_COUNT, ParentSettings, ResourceReader, agent_ref, inherit_settings,
    is_remote_connection,
};
use crate::config::operations::{
    monitor_check_levels, parse_check_level, read_operations, report_dropped_operations, to_hafen_operations,
};
use crate::config::options::{CibOptions, NvPairs, to_owned_map};
use crate::config::rules::{CibRuleInput, ResourceAgentRuleInput};
use crate::xml::XmlElement;
use hafen_model::{
    CHECK_LEVEL_VARIABLE, FailurePolicy, Influence, MonitorDepths, MultipleActive, Requires, Resource, TargetRole,
};
use std::collections::BTreeMap;
use std::time::Duration;

impl<'a> ResourceReader<'_, 'a> {
    /// Reads a primitive. Returns whether it was imported.
    pub(super) fn read_primitive(
        &mut self,
        element: XmlElement<'a>,
        clone_id: Option<&'a str>,
        parent: Option<ParentSettings<'_, 'a>>,
    ) -> bool {
        let rank = self.next_definition_position();
        let template = element.attr("template").and_then(|name| self.templates.get(name).copied());
        let class = attr_with_template_fallback(element, template, "class");
        let agent_type = attr_with_template_fallback(element, template, "type");
        let (Some(class), Some(agent_type)) = (class, agent_type) else {
            self.omissions.add_plan_changing_omission(element, "it has no class and type");
            return false;
        };
        let provider =
            attr_with_template_fallback(element, template, "provider").or((class == "ocf").then_some("heartbeat"));
        let agent = ResourceAgentRuleInput { class, provider, agent_type };
        let rule_input = self.rule_input(Some(agent));
        let mut params = self.nvpairs_with_template_fallback(element, template, "instance_attributes", &rule_input);
        let mut meta = self.nvpairs_with_template_fallback(element, template, "meta_attributes", &rule_input);
        let utilization = self.nvpairs_with_template_fallback(element, template, "utilization", &rule_input);
        let default_meta = self.meta_from_rsc_defaults(Some(agent));
        if let Some(parent) = parent {
            inherit_settings(&mut params, parent.params);
            parent.inherit_meta_attributes(&mut meta, &default_meta);
        } else {
            inherit_settings(&mut meta, &default_meta);
        }
        let role = target_role(&meta);
        let operations = read_operations(
            self.id_ref_resolver,
            element,
            template,
            self.op_defaults,
            &rule_input,
            self.settings.is_fencing_enabled,
            &params,
        );
        report_dropped_operations(element, &operations, self.omissions);
        let depths = monitor_check_levels(&operations);
        if depths != MonitorDepths::default() {
            self.cib_resources.depths.insert(element.id().into(), depths);
        }
        let primitive = CibPrimitive { element, class, provider, agent_type, operations, params, meta, clone_id };
        let utilization =
            if self.settings.uses_utilization { parse_utilization(&utilization) } else { BTreeMap::new() };
        let resource = self.build_resource(&primitive, role, utilization, rank);
        self.cib_resources.resources.insert(element.id().into(), resource);
        self.cib_resources.primitives.insert(element.id(), primitive);
        true
    }

    /// The settings in a primitive's `block_tag` blocks, such as `meta_attributes`. Missing settings are taken from its
    /// template.
    fn nvpairs_with_template_fallback(
        &self,
        element: XmlElement<'a>,
        template: Option<XmlElement<'a>>,
        block_tag: &'static str,
        rule_input: &CibRuleInput<'_>,
    ) -> NvPairs<'a> {
        let mut values = self.id_ref_resolver.merge_nvpair_blocks(element, block_tag, rule_input);
        if let Some(template) = template {
            inherit_settings(&mut values, &self.id_ref_resolver.merge_nvpair_blocks(template, block_tag, rule_input));
        }
        values
    }

    pub(super) fn build_resource(
        &mut self,
        primitive: &CibPrimitive<'a>,
        target_role: TargetRole,
        utilization: BTreeMap<String, i64>,
        rank: u32,
    ) -> Resource {
        let options = CibOptions(primitive.meta.clone());
        let default_stickiness = i32::from(primitive.clone_id.is_some());
        let mut params = to_owned_map(&primitive.params);
        if parse_check_level(&primitive.params).is_some() {
            // `OCF_CHECK_LEVEL` is a setting of the monitors in hafen, not a parameter.
            params.remove(CHECK_LEVEL_VARIABLE);
        }
        Resource {
            agent: agent_ref(primitive.class, primitive.provider, primitive.agent_type),
            params,
            secrets: BTreeMap::new(),
            operations: to_hafen_operations(&primitive.operations, self.settings.is_fencing_enabled),
            failure: FailurePolicy {
                threshold: options.count(&["migration-threshold"]).unwrap_or(INFINITE_FAIL_COUNT),
                timeout: options.duration_ms(&["failure-timeout"]).map_or(Duration::ZERO, Duration::from_millis),
            },
            stickiness: options.score(&["resource-stickiness"]).map_or(default_stickiness, |score| score.value()),
            priority: options.score(&["priority"]).map_or(0, |score| score.value()),
            target_role,
            managed: options.bool_or(&["is-managed"], true),
            maintenance: options.bool_or(&["maintenance"], false),
            requires: self.start_requirement(primitive, options.get(&["requires"])),
            quorum_loss: self.settings.quorum_loss,
            migratable: options.bool_or(&["allow-migrate"], is_remote_connection(primitive)),
            multiple_active: match options.get(&["multiple-active"]) {
                Some("stop_only") => MultipleActive::StopOnly,
                Some("block") => MultipleActive::Block,
                Some("stop_unexpected") => MultipleActive::StopUnexpected,
                Some(_) | None => MultipleActive::StopStart,
            },
            utilization,
            rank,
            influence: if options.bool_or(&["critical"], true) { Influence::Always } else { Influence::WhileStopped },
            inside: None,
            max_outage: None,
        }
    }

    fn start_requirement(&self, primitive: &CibPrimitive<'_>, configured_value: Option<&str>) -> Requires {
        let settings = &self.settings;
        match configured_value {
            Some("nothing") => Requires::Nothing,
            Some("quorum") => Requires::Quorum,
            Some("fencing") if settings.is_fencing_enabled => Requires::Fencing,
            Some("unfencing") if settings.is_fencing_enabled && !primitive.is_fence_device() => Requires::Unfencing,
            Some(_) | None if primitive.is_fence_device() => Requires::Quorum,
            Some(_) | None if settings.is_fencing_enabled && settings.has_unfencing_provider => Requires::Unfencing,
            Some(_) | None if settings.is_fencing_enabled => Requires::Fencing,
            Some(_) | None if settings.ignores_quorum => Requires::Nothing,
            Some(_) | None => Requires::Quorum,
        }
    }
}

/// An attribute of a primitive, or else of its template.
fn attr_with_template_fallback<'a>(
    element: XmlElement<'a>,
    template: Option<XmlElement<'a>>,
    name: &str,
) -> Option<&'a str> {
    element.attr(name).or_else(|| template?.attr(name))
}

/// Parses `utilization` settings. Entries whose value is not an integer are skipped.
fn parse_utilization(values: &NvPairs<'_>) -> BTreeMap<String, i64> {
    let mut utilization = BTreeMap::new();
    for (name, value) in values {
        if let Ok(amount) = value.trim().parse() {
            utilization.insert((*name).to_owned(), amount);
        }
    }
    utilization
}

pub(super) fn target_role(meta: &NvPairs<'_>) -> TargetRole {
    match meta.get("target-role") {
        Some(role) if role.eq_ignore_ascii_case("stopped") => TargetRole::Stopped,
        Some(role) if role.eq_ignore_ascii_case("unpromoted") || role.eq_ignore_ascii_case("slave") => {
            TargetRole::Unpromoted
        }
        Some(_) | None => TargetRole::Started,
    }
}
