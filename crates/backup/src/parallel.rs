//! Loading the store from a checkpoint or a backup, with several threads.

use std::io::Read;
use std::sync::mpsc::sync_channel;
use std::thread;

use quorate_replica::DeltaReader;
use quorate_state::snapshot::ReadError;
use quorate_store::{Delta, Values};

/// The number of batches by which a delta's decoder may be ahead of the merge.
const BATCHES_AHEAD: usize = 2;

/// Loads the store by merging `deltas` and `last`, the newest part of the snapshot. Each delta is
/// read, verified and decoded on its own thread.
pub fn load_store(
    deltas: Vec<DeltaReader>,
    last: &mut dyn Read,
    values: Values,
) -> Result<quorate_store::Loaded, ReadError> {
    thread::scope(|scope| {
        let mut decoded = Vec::new();
        for delta in deltas {
            // The merge receives the delta's batches through a channel, instead of decoding them.
            let (sender, receiver) = sync_channel(BATCHES_AHEAD);
            let (delta, decoder) = Delta::open(delta)?.replace(receiver.into_iter());

            let decode = move || {
                for batch in decoder {
                    // Sending fails only if the merge has failed.
                    if sender.send(batch).is_err() {
                        break;
                    }
                }
            };
            thread::Builder::new().name("quorate-load".into()).spawn_scoped(scope, decode)?;
            decoded.push(delta);
        }

        Ok(quorate_store::load(decoded, last, values)?)
    })
}
