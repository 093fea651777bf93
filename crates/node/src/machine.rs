//! What a node asks of a state machine beyond what a replica does.

use quorate_replica::StateMachine;

/// A state machine that can move to the driver thread, and whose replies can be sent to other
/// threads.
pub(crate) trait Machine: StateMachine<Reply: Send + 'static> + Send + 'static {}

impl<M: StateMachine<Reply: Send + 'static> + Send + 'static> Machine for M {}

/// An empty state machine for tests.
#[cfg(test)]
pub(crate) struct EmptyMachine;

#[cfg(test)]
impl StateMachine for EmptyMachine {
    type Reply = ();

    fn apply(&mut self, _: &[quorate_replica::Command], _: &mut Vec<()>) {}

    fn snapshot(&self) -> quorate_replica::WriteOut {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> {
        Ok(())
    }
}
