//! The workload of the profile `on-disk`, whose state survives a restart in a [`Database`].

use bytes::Bytes;
use quorate_replica::typed::{OnDisk, Typed};

use crate::workload::{Request, Turn, Workload};
use crate::world::Database;

/// Commands that each change a hash, so that a lost or repeated one shows in every later reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OnDiskWorkload;

impl Workload for OnDiskWorkload {
    type Machine = Typed<OnDisk<Database>>;
    type Command = Bytes;
    type Query = ();
    type Answer = u64;

    const ON_DISK: Option<fn(Database) -> Self::Machine> = Some(machine_on);

    fn machine(&self) -> Self::Machine {
        machine_on(Database::default())
    }

    fn next(&mut self, turn: Turn<'_>) -> Request<Bytes, ()> {
        match turn.random.below(8) {
            0 => Request::Query(()),
            1 => Request::LocalQuery(()),
            _ => {
                // The padding fills the log, and so makes checkpoints due.
                let padding = " ".repeat(turn.settings.value_bytes);
                let command = format!("{}{padding}", turn.operation + 1);
                Request::Command(
                    Self::Machine::encode(&command, turn.release).expect("it is a string").into(),
                )
            }
        }
    }

    fn query(&self, machine: &Self::Machine, (): &()) -> u64 {
        machine.machine().hash()
    }
}

fn machine_on(database: Database) -> Typed<OnDisk<Database>> {
    Typed::new(OnDisk::new(database))
}
