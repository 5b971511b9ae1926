//! Records the trace of a run: one line of text for each thing that happened, with its time and importance.

use super::Sim;

/// The importance of a line in the trace, which is the list of what happened during a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceLevel {
    /// Only useful for finding an error in the code.
    Detail,
    /// Intermediate steps, such as agent actions, elections and granted claims.
    Step,
    /// Events that an operator would notice, such as a start or a fencing attempt.
    Notable,
    /// A fault begins or ends.
    Fault,
}

/// One thing that happened during a run, with its time.
#[derive(Debug, Clone)]
pub struct TraceLine {
    pub at_ms: u64,
    pub text: String,
    pub level: TraceLevel,
}

impl Sim {
    /// From now on, records a line of text for everything that happens.
    pub fn enable_trace(&mut self) {
        self.trace = Some(Vec::new());
    }

    pub fn trace(&self) -> &[TraceLine] {
        self.trace.as_deref().unwrap_or_default()
    }

    pub fn trace_detail(&mut self, text: impl FnOnce() -> String) {
        self.trace_at(TraceLevel::Detail, text);
    }

    pub fn trace_step(&mut self, text: impl FnOnce() -> String) {
        self.trace_at(TraceLevel::Step, text);
    }

    pub fn trace_notable(&mut self, text: impl FnOnce() -> String) {
        self.trace_at(TraceLevel::Notable, text);
    }

    pub fn trace_fault(&mut self, text: impl FnOnce() -> String) {
        self.trace_at(TraceLevel::Fault, text);
    }

    /// Records a line about something that has just happened. `text` is called only if recording is enabled.
    pub fn trace_at(&mut self, level: TraceLevel, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(TraceLine { at_ms: self.now_ms, text: text(), level });
        }
    }
}
