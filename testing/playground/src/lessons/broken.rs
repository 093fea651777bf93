//! The runs that break one rule each, with a planted bug from `testing/mutants`.

use quorate_sim::Checker::{self, *};

use super::Move::{self, Do, Until, Wait};
use super::{Script, Stage, View, stage};
use crate::Rule;

/// The rule that a planted bug breaks, and the property that then fails.
struct Harm {
    breaks: Rule,
    violates: Checker,
}

const fn broken(
    name: &'static str,
    title: &'static str,
    members: usize,
    Harm { breaks, violates }: Harm,
    stages: &'static [Stage],
) -> Script {
    Script { name, title, members, violates: Some(violates), breaks: Some(breaks), stages }
}

pub(super) const SCRIPTS: &[Script] = &[
    broken(
        "old-term-commit",
        "Commit an old entry by counting (Figure 8)",
        5,
        Harm { breaks: Rule::OwnTerm, violates: LeaderCompleteness },
        OLD_TERM,
    ),
    broken(
        "ack-before-sync",
        "Acknowledge before the sync",
        3,
        Harm { breaks: Rule::SyncedEntry, violates: LeaderCompleteness },
        EARLY_ACK,
    ),
    broken(
        "vote-not-durable",
        "Vote before the sync",
        3,
        Harm { breaks: Rule::SyncedVote, violates: ElectionSafety },
        EARLY_VOTE,
    ),
    broken(
        "second-vote-granted",
        "Vote twice in a term",
        3,
        Harm { breaks: Rule::SecondVote, violates: ElectionSafety },
        SECOND_VOTE,
    ),
    broken(
        "no-up-to-date-check",
        "Vote for an older log",
        3,
        Harm { breaks: Rule::UpToDate, violates: LeaderCompleteness },
        OLDER_LOG,
    ),
    broken(
        "previous-term-unchecked",
        "Append without comparing terms",
        3,
        Harm { breaks: Rule::Append, violates: LogMatching },
        UNCHECKED,
    ),
    broken(
        "applied-before-committed",
        "Apply before the commit",
        3,
        Harm { breaks: Rule::CommittedOnly, violates: StateMachineSafety },
        EARLY_APPLY,
    ),
    broken(
        "read-without-quorum",
        "Read without a majority",
        3,
        Harm { breaks: Rule::Read, violates: Linearizability },
        STALE_READ,
    ),
];

const VIOLATION: Move = Until(|view| view.is_over);

/// The first stages of Figure 8, which a lesson continues in the safe way.
pub(super) const MINORITY_STORES: Stage = stage(
    "To commit an entry is to promise that it is never lost. The rule: a leader may count copies \
     only for an entry of its own term. A majority commits such an entry, and all before it. Here, \
     n1 leads term 1, and reaches only n2. Both store x=1 as entry 3. Two of five are no majority.",
    &[
        Do("partition.1.2 cut.3.4 cut.4.3 ask.1.put.x.1"),
        Until(|view| view.n(2).durable == 3 && view.is_calm()),
    ],
);

pub(super) const RIVAL_STORES: Stage = stage(
    "n1 hears from no majority, so it steps down. n5 wins term 2 with the votes of n3, n4 and \
     itself. Each new leader appends an empty entry, so n5 gets a different entry 3. n5 stops \
     before it sends that entry, but keeps it on its disk.",
    &[
        Until(|view| view.n(5).is_leader() && view.n(5).term == 2),
        Do("stop.5 isolate.5"),
        Until(|view| !view.n(1).is_leader()),
    ],
);

pub(super) const LEADER_RETURNS: Stage = stage(
    "n1 gets its links back, wins term 3, and sends its empty entry 4. n3 and n4 will reject it, \
     because they need entry 3 first. Entry 3 of n5 has a red ≠, because it differs from the \
     leader's. But n5 is down, so that entry stays.",
    &[Do("reconnect.1"), Until(|view| view.n(1).is_leader() && view.n(1).term == 3)],
);

const OLD_TERM: &[Stage] = &[
    MINORITY_STORES,
    RIVAL_STORES,
    LEADER_RETURNS,
    stage(
        "n1 sends entry 3 to n3 and n4. The copies keep term 1. Four of five have x=1. With the \
         rule broken, n1 commits it, and the client receives OK. The network splits before n3 and \
         n4 get entry 4.",
        &[Until(|view| view.n(1).commit == 3), Do("partition.1.2"), Until(View::is_answered)],
    )
    .or_kept(
        "n1 sends entry 3 to n3 and n4. Four of five have x=1. But the copies keep term 1, so n1 \
         does not commit it, and the client gets no answer. The network splits before n3 and n4 \
         get entry 4.",
    ),
    stage(
        "n5 returns, and asks for votes. To protect committed entries, a member refuses a \
         candidate with an older log. It compares the last entries: first their terms, then their \
         positions. n5 ends in term 2, but n3 and n4 in term 1. So they cannot refuse n5, although \
         it lacks x=1.",
        &[Do("reconnect.5 partition.1.2 start.5"), Until(|view| view.n(5).role == "candidate")],
    ),
    stage(
        "n5 wins without x=1, and will replace the entries with ≠. The client received OK, but \
         its write will be lost. Copies from term 1 cannot stop a log that ends in term 2. Entry \
         4, from term 3, would have stopped n5 if a majority had stored it.",
        &[VIOLATION],
    )
    .or_kept(
        "n5 wins, and replaces x=1 on n3 and n4. That breaks no promise, because the client never \
         received OK. n1 may commit x=1 only once a majority has entry 4. That majority would \
         refuse n5, as the lesson “Committing an old entry” shows.",
    ),
];

const EARLY_ACK: &[Stage] = &[
    stage(
        "A follower must sync an entry to its disk before it acknowledges it. Here, n3 is cut \
         off, and the client sends x=1. n2 acknowledges the entry while it is only in memory.",
        &[
            Do("isolate.3 ask.1.put.x.1"),
            Until(|view| view.n(2).last == 3 && view.n(2).durable == 2),
        ],
    )
    .or_kept(
        "A follower must sync an entry to its disk before it acknowledges it. Here, n3 is cut \
         off, and the client sends x=1. n2 has the entry only in memory, so it stays silent.",
    ),
    stage(
        "n2 loses power, and the entry with it. Its acknowledgement still arrives. n1 believes \
         that a majority has x=1, commits it, and answers OK.",
        &[Do("power.2"), Until(View::is_answered)],
    )
    .or_kept(
        "n2 loses power, and the entry with it. n1 receives no acknowledgement, so it commits \
         nothing.",
    ),
    stage(
        "n1 stops, and the other two elect a leader. Neither has x=1. The client was promised a \
         write that is now lost.",
        &[Do("stop.1 heal start.2"), VIOLATION],
    )
    .or_kept(
        "n1 stops, and the other two elect a leader. Neither has x=1. That breaks no promise, \
         because the client never received OK.",
    ),
];

/// The stage after which n2 and n3 are both candidates, and only n1 can decide between them.
const RIVALS: Stage = stage(
    "The leader n1 restarts as a follower, and n2 and n3 cannot reach each other. Their timers \
     run out together, so both become candidates for term 2. The vote of n1 decides.",
    &[
        Do("cut.2.3 cut.3.2 stop.1 start.1 timeout.2 timeout.3"),
        Until(|view| {
            view.n(2).role == "candidate" && view.n(3).role == "candidate" && view.n(1).term == 1
        }),
    ],
);

const EARLY_VOTE: &[Stage] = &[
    RIVALS,
    stage(
        "A member must sync its vote to its disk before it sends it. With the rule broken, n1 \
         sends its vote to n2 at once.",
        &[Until(|view| {
            view.n(1).term == 2 && view.n(1).vote == Some(2) && view.n(3).role == "candidate"
        })],
    )
    .or_kept("n1 votes for n2. It holds its answer back until its disk has synced that vote."),
    stage(
        "n1 loses power, forgets its vote, and restarts. The vote still reaches n2, which becomes \
         the leader. n3 asks again, and n1 votes for it too. Term 2 has two leaders, which can \
         commit different entries.",
        &[Do("power.1 cut.2.1 start.1"), VIOLATION],
    )
    .or_kept(
        "n1 loses power, forgets its vote, and restarts. That is harmless, because nobody has \
         seen the vote. n1 now votes for n3, which becomes the only leader of term 2.",
    ),
];

const SECOND_VOTE: &[Stage] = &[
    RIVALS,
    stage(
        "A member has one vote in each term. n1 gives it to n2.",
        &[
            Until(|view| view.n(1).term == 2 && view.n(1).vote == Some(2) && view.has_no_warning()),
            Do("cut.3.1"),
            Until(|view| view.n(2).is_leader()),
            Do("cut.2.1"),
        ],
    ),
    stage(
        "n1 restarts, and the request of n3 reaches it. With the rule broken, n1 votes again. \
         Both candidates have two of three votes, so term 2 has two leaders. They can commit \
         different entries.",
        &[
            Do("restore.3.1 stop.1 start.1"),
            // With the rule in force, n3 would otherwise support n1, which would begin term 3.
            Until(|view| view.n(1).vote == Some(3)),
            Do("cut.3.1"),
            VIOLATION,
        ],
    )
    .or_kept(
        "n1 restarts, and the request of n3 reaches it. It finds its vote on its disk, and \
         refuses. n3 cannot win term 2.",
    )
    .without_epilogue(),
];

const OLDER_LOG: &[Stage] = &[
    stage(
        "n3 is cut off. n1 and n2 commit x=1, and the client receives OK.",
        &[
            Do("isolate.3 ask.1.put.x.1"),
            Until(|view| view.is_answered() && view.n(2).applied == 3),
        ],
    ),
    stage(
        "n1 stops, and n3 asks n2 for support. A member must refuse a candidate whose log is \
         older than its own. An older log ends in an earlier term or, as here, in the same term \
         but sooner. With the rule broken, n2 agrees.",
        &[
            Do("stop.1 heal"),
            Until(|view| {
                view.n(3).role == "candidate" && view.n(3).term == 2 && view.n(2).role == "follower"
            }),
        ],
    )
    .or_kept("n1 stops, and n3 asks n2 for support. n2 refuses, because its own log is longer."),
    stage(
        "n3 leads without x=1, and will overwrite it. The client was promised a write that is now \
         lost.",
        &[VIOLATION],
    )
    .or_kept("Only n2 can win. It sends x=1 to n3, so the committed entry survives."),
];

/// The condition that n2 has replaced the isolated n1.
const REPLACED: Move =
    Until(|view| view.n(2).is_leader() && view.n(2).term == 2 && view.n(2).commit == 3);

const UNCHECKED: &[Stage] = &[
    stage(
        "The leader n1 is cut off, and stores x=1 as entry 3. The others elect n2, whose entry 3 \
         is a different one, from term 2.",
        &[Do("isolate.1 ask.1.put.x.1"), REPLACED, Do("stop.1")],
    ),
    stage(
        "n2 restarts, and n3 is elected for term 3. It appends entry 4.",
        &[
            Do("stop.2 start.2 timeout.3"),
            Until(|view| view.n(3).is_leader() && view.n(3).term == 3 && view.n(3).commit == 4),
        ],
    ),
    stage(
        "n1 returns, and receives entry 4. It must check that its entry 3 has the same term as \
         the leader's. With the rule broken, it does not. Both logs now end with the same entry, \
         but differ before it.",
        &[Do("heal start.1"), VIOLATION],
    )
    .or_kept(
        "n1 returns, and receives entry 4. Its entry 3 has another term than the leader's, so it \
         rejects the message. The leader goes back, and replaces entry 3 first.",
    ),
];

const EARLY_APPLY: &[Stage] = &[
    stage(
        "A member may apply only committed entries. The leader n1 is cut off, and receives x=1 \
         and y=1. With the rule broken, it applies both, and answers OK.",
        &[Do("isolate.1 ask.1.put.x.1 ask.1.put.y.1"), Until(View::is_answered), Wait(10)],
    )
    .or_kept(
        "A member may apply only committed entries. The leader n1 is cut off, and receives x=1 \
         and y=1. It stores both, but cannot commit them, so it does not answer.",
    ),
    stage("The other two elect n2, which knows nothing of those entries.", &[REPLACED]),
    stage(
        "n2 applies y=2 as entry 4, but n1 has applied y=1 there. Their data differs, and an \
         applied command cannot be undone.",
        &[Do("ask.2.put.y.2"), VIOLATION],
    )
    .or_kept(
        "n2 applies y=2 as entry 4. n1 has applied nothing there, so it can still replace its \
         entry.",
    ),
];

const STALE_READ: &[Stage] = &[
    stage(
        "The cluster commits x=1. Then the leader n1 freezes, and loses its links.",
        &[
            Do("ask.1.put.x.1"),
            Until(|view| view.all(|member| member.applied == 3) && view.is_calm()),
            Do("pause.1 isolate.1"),
        ],
    ),
    stage(
        "The others elect n2, and commit x=2. The client receives OK. n1 notices nothing.",
        &[Until(|view| view.n(2).is_leader()), Do("ask.2.put.x.2"), Until(View::is_answered)],
    ),
    stage(
        "n1 resumes, and still believes that it leads. The client asks it for x. Before a read, a \
         majority must confirm the leader. With the rule broken, n1 reads its own data at \
         once. It finds 1, although x is 2. The run ends before that answer reaches the client.",
        &[Do("resume.1 ask.1.get.x"), VIOLATION],
    )
    .or_kept(
        "n1 resumes, and still believes that it leads. The client asks it for x. No majority \
         confirms n1, so it never returns the old value.",
    ),
];
