//! Says which setting has limited the time of an action.

use hafen_model::{AgentRequest, OpName, OperationSettings, Role, duration};

/// Such as "`operations.start.timeout` is 20s".
pub(super) fn describe(request: &AgentRequest) -> String {
    let value = duration::format(request.timeout);
    match operation_with_timeout(request) {
        Some(name) => format!("`operations.{name}.timeout` is {value}"),
        None => format!("its timeout is {value}"),
    }
}

/// None if the timeout has another source, as that of a deep monitor.
fn operation_with_timeout(request: &AgentRequest) -> Option<OpName> {
    let operations = &request.definition.resource.operations;
    let mut names = [Role::Started, Role::Promoted].into_iter().map(|role| OpName::for_action(request.kind, role));
    names.find(|name| {
        operations.get(name).map_or(OperationSettings::DEFAULT_TIMEOUT, |operation| operation.timeout)
            == request.timeout
    })
}
