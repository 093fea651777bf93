//! The lessons in which all rules are in force.

use super::Move::{Do, Until, Wait};
use super::broken::{LEADER_RETURNS, MINORITY_STORES, RIVAL_STORES};
use super::repair::REPAIR;
use super::{Member, Script, Stage, View, stage};

const fn lesson(
    name: &'static str,
    title: &'static str,
    members: usize,
    stages: &'static [Stage],
) -> Script {
    Script { name, title, members, violates: None, breaks: None, stages }
}

pub(super) const SCRIPTS: &[Script] = &[
    lesson("election", "An election", 3, ELECTION),
    lesson("replication", "Replication", 3, REPLICATION),
    lesson("crash", "A leader's crash", 5, CRASH),
    lesson("partition", "A partition", 5, PARTITION),
    lesson("repair", "Repair of a diverged log", 3, REPAIR),
    lesson("recovery", "Recovery of a member", 3, RECOVERY),
    lesson("retry", "A retried request", 3, RETRY),
    lesson("snapshots", "Snapshots", 3, SNAPSHOTS),
    lesson("membership", "Membership", 3, MEMBERSHIP),
    lesson("old-entry", "Committing an old entry (Figure 8)", 5, OLD_ENTRY),
];

const ELECTION: &[Stage] = &[
    stage(
        "Raft lets several servers, here called members, keep equal copies of some data. One of \
         them leads, here n1. It sends heartbeats, the small dots. The ring around a follower is \
         its election timer, and each heartbeat refills it.",
        &[Wait(200), Until(View::is_calm)],
    ),
    stage(
        "n1 stops, so the timers run down. Each has a random length, and that of n2 runs out \
         first.",
        &[
            Do("stop.1"),
            Until(|view| view.n(2).role != "follower" || view.n(3).role != "follower"),
            Until(|view| view.n(2).role == "pre-candidate" && view.n(3).role == "follower"),
        ],
    ),
    stage(
        "n2 first asks whether n3 would vote for it. This pre-vote is an addition to the paper. n3 \
         agrees, and two of three are a majority. n2 becomes a candidate, and begins term 2. A \
         term is a numbered period with at most one leader.",
        &[Until(|view| view.n(2).role == "candidate" && view.n(2).term == 2)],
    ),
    stage(
        "n2 votes for itself, and requests the other votes. Each member has one vote in each \
         term. Before it answers, it syncs that vote: it writes it to its disk, the paper's stable \
         storage. No crash can then make it forget.",
        &[Until(|view| {
            view.all(|member| member.vote == Some(2) && member.term == 2)
                && view.n(2).role == "candidate"
        })],
    ),
    stage(
        "With the votes of a majority, n2 is the leader. Two majorities always share a member, \
         and that member has only one vote. So nobody else can win term 2.",
        &[Until(|view| view.n(2).is_leader() && view.n(2).term == 2)],
    ),
    stage(
        "n1 returns. It learns that term 2 has begun, and follows the new leader.",
        &[
            Do("start.1"),
            Until(|view| {
                view.n(1).role == "follower" && view.n(1).term == 2 && view.n(1).applied == 3
            }),
        ],
    ),
];

const REPLICATION: &[Stage] = &[
    stage(
        "Each member has a log: a numbered list of entries. The client asks the leader n1 to set \
         x to 1. n1 appends that command as entry 3. The dashed border shows that the entry is \
         only in memory.",
        &[Do("ask.1.put.x.1"), Until(|view| view.n(1).last == 3)],
    ),
    stage(
        "n1 sends the entry to its followers, and syncs it to its own disk. Each follower also \
         syncs it, and only then acknowledges it. A solid border shows that an entry survives a \
         power cut.",
        &[Until(|view| view.n(2).durable == 3 || view.n(3).durable == 3)],
    ),
    stage(
        "With the first acknowledgement, a majority has the entry, so n1 commits it. A committed \
         entry is never lost. n1 then applies it: it executes the command on its data, and \
         answers the client.",
        &[Until(View::is_answered)],
    ),
    stage(
        "The followers learn of the commit, and apply the entry too. All members apply the same \
         entries in the same order, so all have the same data.",
        &[Until(|view| view.all(|member| member.applied == 3) && view.is_calm())],
    ),
    stage(
        "A majority is enough. n3 stops, and the client sends a second command, now to the \
         follower n2. It forwards the command to the leader, and those two commit it.",
        &[Do("stop.3 ask.2.put.y.2"), Until(View::is_answered)],
    ),
];

const CRASH: &[Stage] = &[
    stage(
        "n4 and n5 stop. The other three are still a majority of five, so they commit x=1.",
        &[
            Do("stop.4 stop.5 ask.1.put.x.1"),
            Until(|view| view.all(|member| member.applied == 3) && view.is_calm()),
        ],
    ),
    stage(
        "The leader loses power, and the timers run down. n2 and n3 ask for support, but two \
         of five are no majority. The cluster waits.",
        &[Do("power.1"), Until(|view| view.all(|member| member.role == "pre-candidate")), Wait(60)],
    ),
    stage(
        "n4 and n5 return without x=1. Nobody supports a candidate whose log is older than their \
         own. An older log ends in an earlier term or, as here, in the same term but sooner. Each \
         majority includes n2 or n3, so only one of those can win.",
        &[Do("start.4 start.5"), Until(|view| view.members.iter().any(Member::is_leader))],
    ),
    stage(
        "The new leader appends an empty entry for its term, and sends n4 and n5 what they lack. \
         Each term has its own colour. x=1 has survived the crash.",
        &[Until(|view| view.all(|member| member.applied == 4))],
    ),
    stage(
        "n1 returns. It hears of the new term, follows the new leader, and catches up.",
        &[Do("start.1"), Until(|view| view.n(1).applied == 4)],
    ),
];

const PARTITION: &[Stage] = &[
    stage(
        "The network splits: n1 and n2 cannot reach the other three. The client sends x=1 to the \
         leader n1. Only two of five members store it, so it is not committed, and the client \
         gets no answer.",
        &[
            Do("partition.1.2 ask.1.put.x.1"),
            Until(|view| view.n(2).durable == 3 && view.is_calm()),
        ],
    ),
    stage(
        "n1 hears from no majority, so it steps down. The other three are a majority, and elect \
         n3 for term 2.",
        &[Until(|view| view.n(3).is_leader() && view.n(3).applied == 3 && !view.n(1).is_leader())],
    ),
    stage(
        "The larger side commits y=2. The logs now disagree about entry 3: it is from term 1 on \
         one side, and from term 2 on the other.",
        &[Do("ask.3.put.y.2"), Until(View::is_answered)],
    ),
    stage(
        "The network heals, and the leader's log wins. n1 and n2 delete their entry 3. That \
         breaks no promise, because it was never committed.",
        &[
            Do("heal"),
            Until(|view| {
                view.all(|member| member.entries.get(2).is_some_and(|entry| entry.term == 2))
            }),
        ],
    ),
    stage(
        "n1 still has the client's request, and forwards it to the new leader. x=1 is committed \
         as a new entry, and all logs are equal again.",
        &[Until(|view| view.all(|member| member.applied == 5) && view.is_calm())],
    ),
];

const RECOVERY: &[Stage] = &[
    stage(
        "The leader sends x=1 to n3. The dashed border shows that n3 has it only in memory.",
        &[Do("ask.1.put.x.1"), Until(|view| view.n(3).last == 3 && view.n(3).durable == 2)],
    ),
    stage(
        "n3 loses power, and with it that entry. It has not acknowledged the entry, so nobody \
         relies on it. The other two commit x=1, and then y=2.",
        &[Do("power.3"), Until(View::is_answered), Do("ask.1.put.y.2"), Until(View::is_answered)],
    ),
    stage(
        "n3 starts again, and reads its term, its vote and its log from its disk. The leader \
         finds the last entry that both have, and sends the rest.",
        &[Do("start.3"), Until(|view| view.n(3).applied == 4 && view.is_calm())],
    ),
    stage(
        "Now n3 loses its whole disk. It has forgotten its vote and its acknowledgements, so it \
         must not vote. It rejoins as a learner, a member without a vote, and the leader sends it \
         the whole log again. The list of voters still names the lost n3.",
        &[
            Do("wipe.3 start.3"),
            Until(|view| view.n(3).role == "learner" && 5 <= view.n(3).applied),
        ],
    ),
    stage(
        "Once n3 has caught up, it replaces the lost n3 as a voter. The entry “joint” lists the \
         old and the new voters, and the last “config” only the new ones.",
        &[Until(|view| {
            view.n(3).role == "follower"
                && view.voters[1].is_empty()
                && view.n(3).applied == view.n(1).last
        })],
    ),
];

const RETRY: &[Stage] = &[
    stage(
        "The client creates the queue q. It then sends the message “pay”, which must not arrive \
         twice. The followers store that entry.",
        &[
            Do("ask.1.create.q"),
            Until(View::is_answered),
            Do("ask.1.send.q.pay"),
            Until(|view| view.n(2).last == 4 && view.n(3).last == 4 && view.n(1).commit == 3),
        ],
    ),
    stage(
        "The leader loses power before it answers. The new leader n2 has the entry, and commits \
         it. The message is in the queue, but the client cannot know that.",
        &[
            Do("power.1"),
            Until(|view| view.n(2).is_leader() && view.all(|member| member.applied == 5)),
        ],
    ),
    stage(
        "The client sends its request again, with the same id. The log now has the command twice.",
        &[Do("retry.2.1"), Until(|view| view.all(|member| member.last == 6))],
    ),
    stage(
        "The state machine knows that id. It returns the saved reply, and does not execute the \
         command again. The queue has the message once.",
        &[Until(|view| {
            view.is_answered()
                && view.all(|member| member.applied == 6 && member.data == ["q:[pay]"])
        })],
    ),
];

const SNAPSHOTS: &[Stage] = &[
    stage(
        "n3 stops, and the client sets x three times. The log grows with each command, although \
         the data is still one value.",
        &[
            Do("stop.3 ask.1.put.x.1 ask.1.put.x.2 ask.1.put.x.3"),
            Until(|view| view.all(|member| member.applied == 5) && view.is_calm()),
        ],
    ),
    stage(
        "n1 and n2 each save their data in a snapshot. They still keep the entries, in case that \
         file gets damaged.",
        &[
            Do("snapshot.1 snapshot.2"),
            Until(|view| {
                view.steps.iter().filter(|step| step.text.contains("has saved")).count() == 2
            }),
        ],
    ),
    stage(
        "After another command, they take a second snapshot. Each now has two, and deletes old \
         entries that both of them cover.",
        &[
            Do("ask.1.put.x.4"),
            Until(|view| view.all(|member| member.applied == 6)),
            Do("snapshot.1 snapshot.2"),
            Until(|view| view.all(|member| 2 < member.base)),
        ],
    ),
    stage(
        "n3 returns, and needs entries that no longer exist. The leader offers its snapshot \
         instead, and n3 fetches it in parts.",
        &[Do("start.3"), Until(|view| view.n(3).applied == 6 && view.n(3).base == 6)],
    ),
    stage(
        "n3 has x=4 without the four commands. Later entries follow the snapshot as usual.",
        &[
            Do("ask.1.put.y.5"),
            Until(|view| view.is_answered() && view.all(|member| member.data == ["x=4", "y=5"])),
        ],
    ),
];

const MEMBERSHIP: &[Stage] = &[
    stage(
        "The list of members is itself a log entry, named “config”. n4 joins as a learner: it \
         receives the log, but has no vote. A slow newcomer therefore cannot delay a commit.",
        &[
            Do("add"),
            Until(|view| {
                view.n(4).role == "learner" && view.n(4).applied == view.n(1).last && view.is_calm()
            }),
            Wait(300),
            Until(View::is_calm),
        ],
    ),
    stage(
        "n4 is to become a voter. Members learn of a change at different times, so the old and \
         the new voters could elect two leaders. The leader therefore first appends a joint \
         membership. It needs a majority of both groups.",
        &[
            Do("promote.4"),
            Until(|view| !view.voters[1].is_empty() && view.n(2).last == view.n(1).last),
        ],
    ),
    stage(
        "Once the joint entry is committed, the old voters can no longer decide on their own. The \
         leader appends the new membership, and the cluster has four voters.",
        &[Until(|view| {
            view.voters[1].is_empty() && view.n(4).applied == view.n(1).last && view.is_calm()
        })],
    ),
    stage(
        "A removal uses the same two steps, and works even for the leader. n1 commits a \
         membership without itself, and asks another member to lead.",
        &[
            Do("remove.1"),
            Until(|view| {
                view.members.iter().any(|member| {
                    member.number != 1 && member.is_leader() && member.commit == member.last
                })
            }),
        ],
    ),
];

const OLD_ENTRY: &[Stage] = &[
    MINORITY_STORES,
    RIVAL_STORES,
    LEADER_RETURNS,
    stage(
        "A majority has x=1, but it is from term 1, so n1 does not commit it. A member votes only \
         for a log whose last entry is at least as new as its own. n5 ends in term 2, but n3 and \
         n4 in term 1. So n5 could still win, and replace x=1.",
        &[
            Until(|view| view.n(3).durable == 3 && view.n(4).durable == 3),
            Until(|view| view.has_step("does not commit entry 3")),
            Until(|view| view.n(3).last == 3 && view.n(4).last == 3),
        ],
    ),
    stage(
        "A majority also stores entry 4, from the leader's own term 3. n1 commits it, and x=1 \
         with it. Only now does the client receive OK.",
        &[Until(|view| view.is_answered() && view.all(|member| member.applied == 4))],
    ),
    stage(
        "n1 stops, and n5 returns and asks for support. Any two majorities share a member, so n5 \
         needs the vote of a log that ends in term 3. Its own ends in term 2. So n5 is refused, \
         and can never win without x=1.",
        &[
            Do("stop.1 heal start.5"),
            Until(|view| view.has_step("ends in term 3, not 2")),
            Until(|view| 2 <= view.refusals(5)),
        ],
    ),
    stage(
        "Another member wins, and replaces entry 3 of n5 with x=1. To see a committed write get \
         lost, choose “Break a rule”.",
        &[Until(|view| view.all(|member| member.applied == 5))],
    ),
];
