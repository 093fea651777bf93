//! The lesson in which a leader repairs a diverged log.
//!
//! The hints skip whole terms, so a second rejection needs logs whose terms interleave:
//!
//! | entry | 1 | 2 | 3 | 4 | 5 | 6 | 7 |
//! |---|---|---|---|---|---|---|---|
//! | the terms of the leader n3 | 1 | 1 | 1 | 1 | 3 | 3 | 4 |
//! | the terms of n2 | 1 | 1 | 2 | 2 | 2 | | |

use super::Move::{Do, Until};
use super::{Stage, View, stage};
use crate::view::Peer;

pub(super) const REPAIR: &[Stage] = &[
    stage(
        "Logs diverge if leaders fail before they replicate their entries. n1 is cut off, appends \
         two commands in term 1, and stops.",
        &[
            Do("isolate.1 ask.1.put.a.1 ask.1.put.b.1"),
            Until(|view| view.n(1).durable == 4),
            Do("stop.1"),
        ],
    ),
    stage(
        "n2 wins term 2, and is cut off too. It appends its empty entry and two commands, and \
         stops. n1 and n2 now disagree about entries 3 and 4.",
        &[
            Until(|view| view.n(2).is_leader() && view.n(2).term == 2),
            Do("isolate.2 ask.2.put.c.2 ask.2.put.d.2"),
            Until(|view| view.n(2).durable == 5),
            Do("stop.2"),
        ],
    ),
    stage(
        "n1 returns, and wins term 3. It copies its log to n3, and commits another command. n2 \
         still has three entries of term 2 on its disk.",
        &[
            Do("heal start.1"),
            Until(|view| view.n(1).is_leader() && view.n(1).term == 3),
            Do("ask.1.put.e.3"),
            Until(|view| view.all(|member| member.applied == 6) && view.is_calm()),
        ],
    ),
    stage(
        "n1 stops, n2 returns, and n3 wins term 4. Its log ended at entry 6, so nextIndex[n2] \
         begins at 7 (rule 1 below the logs). Its AppendEntries has prevLogIndex 6 and prevLogTerm \
         3. Use rule 2: which hint will n2 return?",
        &[Do("stop.1 start.2"), Until(|view| view.n(3).is_leader() && view.n(3).term == 4)],
    )
    .asking()
    .citing(&[1, 2]),
    stage(
        "n2 has no entry 6, so it rejects. Its last entry with index ≤ 6 and term ≤ 3 is entry 5, \
         of term 2. That is the hint. Use rule 3: what will nextIndex[n2] be?",
        &[Until(|view| view.has_step("no entry 6 of term 3"))],
    )
    .asking()
    .citing(&[3]),
    stage(
        "The last entry of n3 with index ≤ 5 and term ≤ 2 is entry 4, so nextIndex[n2] is 5. The \
         paper's rule would only subtract 1. n3 retries with prevLogIndex 4 and prevLogTerm 1. \
         Predict the next hint, and the next nextIndex.",
        &[Until(|view| repaired(view).is_some_and(|peer| peer.next_index == 5))],
    )
    .asking()
    .citing(&[2, 3]),
    stage(
        "Entry 4 of n2 is from term 2, so n2 rejects again. Its last entry with index ≤ 4 and term \
         ≤ 1 is entry 2. n3 has that entry too, so nextIndex[n2] is 3. Will n2 accept prevLogIndex \
         2 and prevLogTerm 1?",
        &[Until(|view| repaired(view).is_some_and(|peer| peer.next_index == 3))],
    )
    .asking()
    .citing(&[2, 3]),
    stage(
        "Both logs have entry 2 of term 1, so n2 accepts. It deletes its entries 3 to 5, syncs the \
         leader's entry 3, and reports success. Use rules 4 and 5: what will matchIndex[n2] and \
         nextIndex[n2] be?",
        &[Until(|view| view.n(2).last == 3 && view.n(2).durable == 3)],
    )
    .asking()
    .citing(&[4, 5]),
    stage(
        "matchIndex[n2] is 3, which makes nextIndex[n2] 4, as in the paper. But n3 is now \
         pipelining: it sends entry 4 at once, and raises nextIndex[n2] to 5 before the reply.",
        &[Until(|view| repaired(view).is_some_and(|peer| peer.match_index == 3))],
    )
    .citing(&[4, 5]),
    stage(
        "Each success lets n3 send the next entry. With matchIndex[n2] at 7, a majority has an \
         entry of term 4, and n3 commits it. The deleted entries were never committed.",
        &[Until(|view| view.all(|member| member.applied == 7))],
    ),
];

/// Returns n2, as the leader n3 sees it.
fn repaired(view: &View) -> Option<&Peer> {
    view.n(3).peers.iter().find(|peer| peer.number == 2)
}
