//! The rules that explanations cite, with their sources and their code.

use quorate_sim::Checker;

/// Defines the rules. Each has a name, a source, a file, a function and a description.
macro_rules! rules {
    ($($rule:ident $source:literal $file:literal $function:literal $text:literal)*) => {
        /// A rule of Raft, or of the simulator.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rule {
            $(#[doc = $text] $rule,)*
        }

        impl Rule {
            /// All rules.
            pub const ALL: &[Self] = &[$(Self::$rule,)*];

            /// Returns the name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$rule => stringify!($rule),)*
                }
            }

            /// Returns the source in the literature, the file, the function and the description.
            #[must_use]
            pub const fn details(self) -> [&'static str; 4] {
                match self {
                    $(Self::$rule => [$source, $file, $function, $text],)*
                }
            }
        }
    };
}

rules! {
    Timeout "§5.2" "crates/raft/src/roles/follower.rs" "on_timeout"
    "Figure 2, Followers: if a follower hears from no leader within its election timeout, it \
     starts an election. Each timeout is random, so members seldom start together. After its \
     start, a member of quorate uses shorter timeouts until it knows a leader."

    PreVote "thesis 9.6" "crates/raft/src/election/vote.rs" "on_pre_vote"
    "Before an election, a member asks whether it could win. The answer binds nobody. A member \
     that is cut off therefore never raises its term, and disturbs no leader on its return."

    Candidacy "§5.2" "crates/raft/src/roles/mod.rs" "become_candidate"
    "Figure 2, Candidates: a candidate raises its term, votes for itself, restarts its timer, and \
     requests the votes of all others."

    OneVote "§5.2" "crates/raft/src/election/vote.rs" "on_vote"
    "Figure 2, RequestVote 2: a member votes for at most one candidate in each term. Two \
     majorities always share a member, so a term has at most one leader."

    SecondVote "§5.2" "crates/raft/src/election/vote.rs" "refuse_for_vote"
    "Figure 2, RequestVote 2: a member refuses its vote unless votedFor is null or this candidate. \
     Otherwise two candidates could each have a majority in one term."

    SyncedVote "§5.2" "crates/raft/src/election/vote.rs" "grant_vote"
    "Figure 2, State: a member writes votedFor to stable storage before it answers. Otherwise it \
     could forget its vote in a crash, and vote again in the same term."

    UpToDate "§5.4.1" "crates/raft/src/election/vote.rs" "refuse_for_log"
    "Figure 2, RequestVote 2: a member votes only if the candidate's log is at least as new as its \
     own. The log whose last entry has the later term is newer. With equal terms, the longer is."

    LeaderAlive "thesis 4.2.3" "crates/raft/src/election/vote.rs" "refuse_for_active_leader"
    "A member that has heard from its leader within the shortest election timeout supports no \
     other candidate."

    Majority "§5.2" "crates/raft/src/roles/candidate.rs" "on_vote_reply"
    "Figure 2, Candidates: with the votes of a majority, a candidate becomes the leader. It \
     appends an empty entry at once, so that it has an entry of its own term to commit (§8)."

    HigherTerm "§5.1" "crates/raft/src/step.rs" "adopt_higher_term"
    "Figure 2, All Servers: if a message has a higher term, the member adopts that term and \
     becomes a follower."

    LowerTerm "§5.1" "crates/raft/src/step.rs" "on_lower_term"
    "Figure 2, AppendEntries 1 and RequestVote 1: a member rejects a request of an earlier term."

    Heartbeat "§5.2" "crates/raft/src/roles/follower.rs" "on_leader_heard"
    "Figure 2, Leaders: an idle leader sends heartbeats. Each message from the leader restarts a \
     follower's election timer."

    CheckQuorum "thesis 6.2" "crates/raft/src/roles/leader.rs" "on_timeout"
    "If a leader hears from no majority within an election timeout, it steps down."

    Propose "§5.3" "crates/raft/src/raft.rs" "propose"
    "Figure 2, Leaders: the leader appends a client's command to its log, and sends it to the \
     followers. The client gets its answer after the entry is applied."

    Forward "thesis 6.2" "crates/replica/src/proposals/mod.rs" "forward"
    "Only the leader appends new entries. Another member forwards its client's command, or holds \
     it until there is a leader."

    Append "§5.3" "crates/raft/src/roles/follower.rs" "on_append"
    "Figure 2, AppendEntries 2 to 5: a follower accepts entries only if its log has the entry \
     before them, with the same term. It deletes a conflicting entry and all later ones."

    Persist "§5.2" "crates/raft/src/roles/follower.rs" "on_persisted"
    "Figure 2, State: the term, the vote and the log survive a crash. A member syncs them to its \
     disk before it answers."

    SyncedEntry "§5.3" "crates/raft/src/roles/follower.rs" "acknowledge"
    "Figure 2, State: a follower writes an entry to stable storage before it reports success. \
     Otherwise the leader could count a copy that a crash destroys."

    FirstProbe "§5.3, rule 1" "crates/raft/src/roles/leader.rs" "new"
    "Figure 2, State: a new leader sets each nextIndex to its last log index + 1, and each \
     matchIndex to 0. quorate then appends an empty entry (§8), and probes: it sends one \
     AppendEntries at a time, and sending does not change nextIndex."

    Hint "§5.3, rule 2" "crates/raft/src/roles/follower.rs" "reject_append"
    "Figure 2, AppendEntries 2: a follower rejects unless it has an entry at prevLogIndex with \
     prevLogTerm. quorate adds a hint (end of §5.3): the follower's last entry with index ≤ \
     prevLogIndex and term ≤ prevLogTerm. No later entry up to prevLogIndex can match."

    Backtrack "§5.3, rule 3" "crates/raft/src/replication/mod.rs" "on_rejected"
    "Figure 2, Leaders: after a rejection, the leader decrements nextIndex and retries. quorate \
     skips whole terms instead. It finds its own last entry with index ≤ hintIndex and term ≤ \
     hintTerm, and sets nextIndex to that index + 1. nextIndex always stays above matchIndex."

    Match "§5.3, rule 4" "crates/raft/src/replication/progress.rs" "on_accepted"
    "Figure 2, Leaders: after a success, the leader updates matchIndex and nextIndex. In quorate, \
     the reply has the new matchIndex, and nextIndex rises to at least matchIndex + 1. After a \
     snapshot, the leader probes from the end of its log, because the snapshot may reach further."

    Pipeline "thesis 10.2.2, rule 5" "crates/raft/src/replication/progress.rs" "on_sent"
    "Pipelining (thesis 10.2.2): after a success, the leader expects that further entries will \
     match. It raises nextIndex as soon as it sends an entry. The playground permits one \
     unanswered AppendEntries for each follower; a real member permits many. A follower with a \
     slow disk answers “Received” before its sync, which permits the next one."

    Reprobe "quorate, rule 6" "crates/raft/src/replication/mod.rs" "restart_probing"
    "If a link was interrupted, the entries on it may be lost. The leader therefore probes again \
     from matchIndex + 1: it sends one AppendEntries, and waits for the reply. If a reply is only \
     overdue, it probes without a change of nextIndex."

    Commit "§5.3" "crates/raft/src/roles/leader.rs" "maybe_commit"
    "Figure 2, Leaders: an entry of the leader's term is committed once a majority has stored it. \
     That also commits all earlier entries. A committed entry must never be lost."

    OwnTerm "§5.4.2" "crates/raft/src/roles/leader.rs" "maybe_commit"
    "Figure 2, Leaders, and Figure 8: a leader commits by counting only entries of its own term. \
     Voters compare the terms of their last entries. An old entry therefore does not stop them \
     from electing a member that lacks it. An entry of the newest term does."

    Apply "§5.3" "crates/replica/src/replica/apply.rs" "next_task"
    "Figure 2, All Servers: each member applies the committed entries to its state machine, in the \
     order of the log."

    CommittedOnly "§5.3" "crates/replica/src/replica/apply.rs" "last_applicable"
    "Figure 2, All Servers: lastApplied never passes commitIndex. A later leader can replace any \
     other entry, but an applied command cannot be undone."

    Read "§8" "crates/raft/src/reads/mod.rs" "maybe_finish_round"
    "A leader may have been replaced without its knowledge. Before a read, a majority must \
     therefore confirm that it still leads. A follower asks the leader for its commitIndex."

    Session "§8" "crates/replica/src/sessions/table.rs" "command"
    "Each command has an id. The state machine saves its reply, and answers a repetition with that \
     reply instead of executing it again."

    Compact "§7" "crates/replica/src/consensus/mod.rs" "compact"
    "A snapshot has the state after some entries, so the member can delete those entries. \
     quorate keeps two snapshots, and deletes only entries that both cover."

    Snapshot "§7" "crates/raft/src/roles/follower.rs" "on_install_snapshot"
    "Figure 13: if the leader has deleted entries that a follower lacks, the follower receives a \
     snapshot instead."

    Learner "§6" "crates/raft/src/membership/change.rs" "check_new_voters"
    "A new member begins as a learner, which receives the log but has no vote. It can become a \
     voter once it has caught up."

    Joint "§6" "crates/raft/src/membership/change.rs" "maybe_end_change"
    "A membership is a log entry, and takes effect as soon as it is appended. The voters change in \
     two steps. In between, each decision needs majorities of both the old and the new voters."

    LostDisk "thesis 3.8" "crates/replica/src/replacement.rs" "next_step"
    "A member without its disk has forgotten its vote and its entries, so it must not vote. The \
     leader adds it as a new learner, and then swaps it for the lost voter."

    ElectionSafety "Figure 3" "testing/sim/src/checkers/safety/mod.rs" "on_leader"
    "Election Safety: a term has at most one leader (§5.2)."

    LeaderAppendOnly "Figure 3" "testing/sim/src/checkers/safety/mod.rs" "on_event"
    "Leader Append-Only: a leader never deletes or replaces an entry of its own log (§5.3)."

    LogMatching "Figure 3" "testing/sim/src/checkers/safety/mod.rs" "check_starts"
    "Log Matching: if two logs have an entry with the same index and term, they are equal up to \
     that entry (§5.3)."

    LeaderCompleteness "Figure 3" "testing/sim/src/checkers/safety/mod.rs" "on_leader"
    "Leader Completeness: each leader has all entries that were committed in earlier terms (§5.4)."

    StateMachineSafety "Figure 3" "testing/sim/src/checkers/applied_log.rs" "on_applied"
    "State Machine Safety: no two members apply different entries at the same index (§5.4.3)."

    Linearizability "§8" "testing/sim/src/clients/requests.rs" "serve_reads"
    "Linearizability: a read sees each write that was completed before the read began."

    Checkers "simulator" "testing/sim/src/checkers/per_step.rs" "check"
    "After each step, the simulator checks more than the properties of Figure 3. It therefore \
     notices a broken rule before that does harm."

    Faults "§5.1" "testing/playground/src/apply.rs" "try_apply"
    "Raft stays safe if members crash or pause, and if messages are lost, delayed or reordered. It \
     makes progress while a majority can communicate."
}

impl Rule {
    /// Returns the rule that describes a checker.
    pub(super) fn of_property(checker: Checker) -> Self {
        let name = format!("{checker:?}");
        Self::ALL.iter().copied().find(|rule| rule.name() == name).unwrap_or(Self::Checkers)
    }
}
