//! Reads a `primitive` element, with the settings that it inherits, and converts it to a [`Resource`].

use super::{CibPrimitive, INFINITE_FAIL_COUNT, ParentSettings, ResourceReader, agent_ref, is_remote_connection};
use crate::config::nvpairs::{NvPairs, to_owned_map};
use crate::config::operations::{
    OperationReader, monitor_check_levels, parse_check_level, report_dropped_operations, to_hafen_operations,
};
use crate::config::rules::{CibRuleInput, ResourceAgentRuleInput};
use crate::config::runnable::{replace_by_unit, why_primitive_cannot_run};
use crate::values::{parse_duration_ms, parse_score};
use crate::xml::XmlElement;
use hafen_model::{
    CHECK_LEVEL_VARIABLE, FailurePolicy, Influence, MonitorDepths, MultipleActive, Requires, Resource, TargetRole,
};
use std::collections::BTreeMap;
use std::time::Duration;

impl<'a> ResourceReader<'_, 'a> {
    /// Reads a primitive. Returns whether it became a Resource.
    pub(super) fn read_primitive(
        &mut self,
        element: XmlElement<'a>,
        clone_id: Option<&'a str>,
        parent: Option<ParentSettings<'_, 'a>>,
    ) -> bool {
        let rank = self.next_definition_position();
        let template = element.parse_attr("template", |name| self.templates.get(name).copied());
        if let Some(template) = template {
            template.consume();
        }
        let class = attr_with_template_fallback(element, template, "class");
        let agent_type = attr_with_template_fallback(element, template, "type");
        let (Some(class), Some(agent_type)) = (class, agent_type) else {
            self.leave_out(element, "it has no class or no type");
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
            params.inherit(parent.params);
            parent.inherit_meta_attributes(&mut meta, &default_meta);
        } else {
            meta.inherit(&default_meta);
        }
        if self.scope.is_for_running()
            && !(self.scope.is_pair && crate::config::pair::is_replaced_in_pair(agent_type))
            && !(class == "stonith" && crate::config::disk_fencing::becomes_watchdog(agent_type))
            && let Some(reason) = why_primitive_cannot_run(agent, &params, &meta)
        {
            self.leave_out(element, reason);
            return false;
        }
        element.consume();
        let mut primitive =
            CibPrimitive { element, class, provider, agent_type, operations: Vec::new(), params, meta, clone_id };
        if self.scope.is_for_running() && primitive.is_fence_device() {
            self.add_fence_device(primitive);
            return false;
        }
        let operation_reader = OperationReader {
            id_ref_resolver: self.id_ref_resolver,
            op_defaults: self.op_defaults,
            rule_input: &rule_input,
            is_fencing_enabled: self.settings.is_fencing_enabled,
        };
        primitive.operations = operation_reader.read_operations(element, template, &primitive.params);
        report_dropped_operations(element, &primitive.operations, self.omissions);
        let depths = monitor_check_levels(&primitive.operations);
        if depths != MonitorDepths::default() {
            self.cib_resources.depths.insert(element.id().into(), depths);
        }
        let utilization = if self.settings.uses_utilization { utilization.consume_integers() } else { BTreeMap::new() };
        let mut resource = self.build_resource(&primitive, utilization, rank);
        if self.scope.is_for_running() {
            let is_promotable = parent.is_some_and(|parent| parent.is_promotable);
            replace_by_unit(&primitive, &mut resource, self.omissions);
            operation_reader.apply_defaults_to_unlisted(&mut resource, &primitive.operations, is_promotable);
            self.make_runnable(&primitive, &mut resource, is_promotable);
        }
        self.report_dropped_guest_params(&primitive);
        self.cib_resources.resources.insert(element.id().into(), resource);
        self.cib_resources.primitives.insert(element.id(), primitive);
        true
    }

    /// Records a fence device that becomes no Resource. So its operations and most meta-attributes are not consumed.
    fn add_fence_device(&mut self, primitive: CibPrimitive<'a>) {
        let element = primitive.element;
        if target_role(&primitive.meta) == TargetRole::Stopped {
            let message = "it is disabled, but hafen would use it: remove it from `fencing` of the Nodes";
            self.omissions.add_plan_changing_omission(element, message);
        }
        for op in element.children_named("operations").flat_map(|operations| operations.children_named("op")) {
            let message = "a FencingDevice has no operations: its `check` field sets how often hafen checks it";
            self.omissions.drop_harmless_element(op, message);
        }
        self.cib_resources.fence_device_ids.insert(element.id());
        self.cib_resources.fence_devices.insert(element.id(), primitive);
    }

    /// Replaces the settings of a resource with which a cluster cannot run it.
    fn make_runnable(&mut self, primitive: &CibPrimitive<'a>, resource: &mut Resource, is_promotable: bool) {
        let element = primitive.element;
        if resource.requires == Requires::Unfencing {
            resource.requires = Requires::Fencing;
            let message = "hafen does not unfence nodes, so `requires=unfencing` is imported as `Fencing`";
            self.omissions.add_plan_changing_omission(element, message);
        }
        if resource.target_role == TargetRole::Unpromoted && !is_promotable {
            resource.target_role = TargetRole::Started;
            self.omissions.add_harmless_omission(element, "it is not promotable, so its `target-role` is `Started`");
        }
        if let Some(lacking) = self.scope.unmanaged.get(element.id()) {
            resource.managed = false;
            let message = format!(
                "it depends on {lacking}, which is not fully imported, so it has `managed: false`: remove that \
                 line after you have written a replacement"
            );
            self.omissions.add_plan_changing_omission(element, message);
        }
    }

    fn report_dropped_guest_params(&mut self, primitive: &CibPrimitive<'a>) {
        let id = primitive.element.id();
        for (name, advice) in self.scope.dropped_guest_params.get(id).into_iter().flatten() {
            let element = primitive.params.pair(&[name]).map_or(primitive.element, |pair| pair.element);
            let message = format!("`{name}` is not imported into the VirtualMachine `{id}`: {advice}");
            self.omissions.add_harmless_omission(element, message);
        }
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
            values.inherit(&self.id_ref_resolver.merge_nvpair_blocks(template, block_tag, rule_input));
        }
        values
    }

    pub(super) fn build_resource(
        &mut self,
        primitive: &CibPrimitive<'a>,
        utilization: BTreeMap<String, i64>,
        rank: u32,
    ) -> Resource {
        let meta = &primitive.meta;
        // Clones have a default stickiness of 1, but the containers of a bundle have 0.
        let default_stickiness = i32::from(primitive.clone_id.is_some() && !primitive.is_bundle_part());
        let params = if primitive.is_fence_device() {
            // These parameters count as imported only if the FencingDevice has them.
            to_owned_map(&primitive.params.values())
        } else {
            // `OCF_CHECK_LEVEL` is a setting of the monitors in hafen, not a parameter.
            let has_check_level = parse_check_level(&primitive.params).is_some();
            primitive.params.consume_matching(|name| !has_check_level || name != CHECK_LEVEL_VARIABLE)
        };
        Resource {
            agent: agent_ref(primitive.class, primitive.provider, primitive.agent_type),
            params,
            secrets: BTreeMap::new(),
            operations: to_hafen_operations(&primitive.operations, self.settings.is_fencing_enabled),
            failure: FailurePolicy {
                threshold: meta.consume_count(&["migration-threshold"]).unwrap_or(INFINITE_FAIL_COUNT),
                timeout: meta
                    .parse(&["failure-timeout"], parse_duration_ms)
                    .map_or(Duration::ZERO, Duration::from_millis),
            },
            stickiness: meta
                .parse(&["resource-stickiness"], parse_score)
                .map_or(default_stickiness, |score| score.value()),
            priority: meta.parse(&["priority"], parse_score).map_or(0, |score| score.value()),
            target_role: target_role(meta),
            managed: meta.consume_bool_or(&["is-managed"], true),
            maintenance: meta.consume_bool_or(&["maintenance"], false),
            requires: self.start_requirement(primitive, meta.parse(&["requires"], parse_requires)),
            quorum_loss: self.settings.quorum_loss,
            migratable: meta.consume_bool_or(&["allow-migrate"], is_remote_connection(primitive)),
            multiple_active: meta
                .parse(&["multiple-active"], parse_multiple_active)
                .unwrap_or(MultipleActive::StopStart),
            utilization,
            rank,
            influence: if meta.consume_bool_or(&["critical"], true) {
                Influence::Always
            } else {
                Influence::WhileStopped
            },
            inside: None,
            max_outage: None,
        }
    }

    fn start_requirement(&self, primitive: &CibPrimitive<'_>, configured_value: Option<Requires>) -> Requires {
        let settings = &self.settings;
        match configured_value {
            Some(Requires::Nothing) => Requires::Nothing,
            Some(Requires::Quorum) => Requires::Quorum,
            Some(Requires::Fencing) if settings.is_fencing_enabled => Requires::Fencing,
            Some(Requires::Unfencing) if settings.is_fencing_enabled && !primitive.is_fence_device() => {
                Requires::Unfencing
            }
            Some(_) | None if primitive.is_fence_device() => Requires::Quorum,
            Some(_) | None if settings.is_fencing_enabled && settings.has_unfencing_provider => Requires::Unfencing,
            Some(_) | None if settings.is_fencing_enabled => Requires::Fencing,
            Some(_) | None if settings.ignores_quorum => Requires::Nothing,
            Some(_) | None => Requires::Quorum,
        }
    }
}

/// Consumes an attribute of a primitive, or else of its template.
fn attr_with_template_fallback<'a>(
    element: XmlElement<'a>,
    template: Option<XmlElement<'a>>,
    name: &str,
) -> Option<&'a str> {
    element.consume_attr(name).or_else(|| template?.consume_attr(name))
}

fn parse_requires(text: &str) -> Option<Requires> {
    Some(match text.to_ascii_lowercase().as_str() {
        "nothing" => Requires::Nothing,
        "quorum" => Requires::Quorum,
        "fencing" => Requires::Fencing,
        "unfencing" => Requires::Unfencing,
        _ => return None,
    })
}

fn parse_multiple_active(text: &str) -> Option<MultipleActive> {
    Some(match text.to_ascii_lowercase().as_str() {
        "stop_start" => MultipleActive::StopStart,
        "stop_only" => MultipleActive::StopOnly,
        "block" => MultipleActive::Block,
        "stop_unexpected" => MultipleActive::StopUnexpected,
        _ => return None,
    })
}

fn target_role(meta: &NvPairs<'_>) -> TargetRole {
    meta.parse(&["target-role"], parse_target_role).unwrap_or(TargetRole::Started)
}

fn parse_target_role(text: &str) -> Option<TargetRole> {
    Some(match text.to_ascii_lowercase().as_str() {
        "stopped" => TargetRole::Stopped,
        "unpromoted" | "slave" => TargetRole::Unpromoted,
        "started" | "promoted" | "master" => TargetRole::Started,
        _ => return None,
    })
}
