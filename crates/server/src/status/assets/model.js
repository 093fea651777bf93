// The dashboard's state, built from timestamped samples. It uses neither the DOM nor the network.
// All times and durations are in milliseconds.

/** The spans of the charts. The span grows as history accumulates. */
const SPANS = [30_000, 60_000, 120_000];
const SPAN_MAX = SPANS.at(-1);

/** The longest interval between samples that is not shown as a gap. */
const GAP_MAX = 4_000;

/** The minimum window for a rate, which smooths the chart. */
const RATE_SPAN = 1_000;

/** The number of events that are kept. */
const EVENTS_MAX = 50;

/** The number of warnings about topics in the banner. */
const TOPIC_WARNINGS_MAX = 3;

/** Returns a member's role in lower case, or `down` if the member is unreachable. */
export function roleOf(member) {
  return member.status ? member.status.role.toLowerCase() : "down";
}

/** The cluster's last known state, and its recent history. */
export class Model {
  /** The last response from `/cluster`. An unreachable member has no `status` there. */
  view = null;

  /** The arrival times of the last response, and of the first one. */
  seenAt = null;
  begunAt = null;

  /** True unless all members were unreachable at the last attempt. */
  answered = false;

  /** The last known `{ status, at }` of each member, by id. */
  last = new Map();

  /** The `Lane` of each member, by id. */
  lanes = new Map();

  /** The periods without a reachable leader: `[{ from, to, isOpen }]`. */
  leaderless = [];

  /** Samples of the commit index, the entries per second, and the read latency: `{ at, value }`. */
  commits = [];
  throughput = [];
  latency = [];

  /** The events, newest first: `{ at, text }`. */
  events = [];

  /** The `{ id, term }` of the current leader, or of the previous one while there is none. */
  leader = null;

  /** The time when the previous leader was last seen, while there is no leader. */
  leaderLostAt = null;

  /** Records a response from `/cluster`. Returns the texts of the new events. */
  record(view, at) {
    // These steps compare with the previous response, so they precede its replacement.
    const memberNews = this.view ? memberChanges(this.view.members, view.members) : [];
    const leaderNews = this.#recordLeader(Model.leaderOf(view), at);
    const news = [...memberNews, ...leaderNews];
    this.#recordEvents(news, at);

    this.view = view;
    this.seenAt = at;
    this.begunAt ??= at;
    this.answered = true;

    for (const member of view.members) this.#recordMember(member, at);
    this.#recordThroughput(view.members, at);
    this.#prune(at);
    return news;
  }

  /** Records that no member responded. Returns the texts of the new events. */
  recordFailure(at) {
    const news = this.answered ? ["No member answers."] : [];
    this.#recordEvents(news, at);
    this.answered = false;

    for (const lane of this.lanes.values()) lane.put("down", undefined, at);
    this.#recordLeaderless(true, at);
    this.throughput.push({ at, value: null });

    this.#prune(at);
    return news;
  }

  /** Records a read latency, or `null` for a failed read. */
  measured(value, at) {
    this.latency.push({ at, value });
  }

  /** Returns the time span of the charts. */
  span(now) {
    const age = now - (this.begunAt ?? now);
    return SPANS.find((span) => age < span) ?? SPAN_MAX;
  }

  /** Returns the reachable leader with the highest term, or `null`. */
  static leaderOf(view) {
    // A deposed leader keeps its role until it learns of the newer term.
    let leader = null;
    for (const member of view.members) {
      if (roleOf(member) !== "leader") continue;
      if (!leader || member.status.term >= leader.status.term) leader = member;
    }

    return leader;
  }

  /**
   * Returns the number of entries that a member is behind the leader, or `null` if unknown. Uses
   * the leader's match index if available, and otherwise the member's last reported index.
   */
  lag(member) {
    const leader = this.#currentLeader();
    if (!leader || leader.id === member.id) return null;

    const progress = leader.status.peers.find((peer) => peer.id === member.id);
    if (!progress) return null;

    // A new leader's match index is 0 until the member has replied.
    const matchIndex = progress.match_index || this.last.get(member.id)?.status.last_index;
    if (matchIndex === undefined) return null;

    return Math.max(0, leader.status.last_index - matchIndex);
  }

  /** Returns the distinct problems that the members report, such as alarms and full disks. */
  problems() {
    if (!this.answered) return [];

    const problems = this.view.members.flatMap((member) => member.status?.problems ?? []);
    return [...new Set(problems)];
  }

  /** Returns the leader's most urgent warnings about the topics that the visitor may read. */
  topicWarnings() {
    const warnings = this.#currentLeader()?.status.topic_warnings ?? [];
    const texts = warnings.slice(0, TOPIC_WARNINGS_MAX).map(({ text }) => text);
    if (warnings.length > texts.length) texts.push("'quorate doctor' lists further warnings.");
    return texts;
  }

  /** Describes the backup, if a member has one: `{ words, leader, isStopped }`. */
  backup() {
    const hasBackup = this.answered && this.view.members.some((member) => member.status?.backup);
    if (!hasBackup) return null;

    // Only the leader uploads, so the other members' settings do not keep the backup running.
    const leader = this.#currentLeader();
    const backup = leader?.status.backup;
    if (!backup || backup.problems.includes("unset")) {
      const cause = leader ? `the leader ${leader.name} lacks --backup-url` : "there is no leader";
      return { words: `The backup has stopped, because ${cause}.`, isStopped: true };
    }

    if (backup.revision === null || backup.age_ms === null) {
      return { words: "No upload is complete yet.", leader };
    }
    return { words: `The backup was last up to date ${duration(backup.age_ms)} ago.`, leader };
  }

  /** Returns the leader's description of a pending upgrade, or an empty text. */
  upgrade() {
    return this.#currentLeader()?.status.upgrade || "";
  }

  /** Returns the cluster's `health` for the style sheet, a `word` for it, and the reason `why`. */
  health() {
    if (!this.answered) {
      const why = this.view ? "Showing the last known state." : "";
      return { health: "lost", word: "No member answers", why };
    }

    const { members } = this.view;
    const leader = this.#currentLeader();
    if (!leader) return { health: "lost", word: "No leader", why: explainNoLeader(members) };

    const leads = `${leader.name} leads in term ${leader.status.term}.`;
    const faults = memberFaults(members, leader);

    // A follower's full disk stops only that member, so the leader's report decides.
    if (leader.status.rejects_writes) {
      const why = ["There is no space for new data.", leads, ...faults].join(" ");
      return { health: "lost", word: "Writes fail", why };
    }

    // The banner has separate lines for the problems and the backup, so `why` omits them.
    const hasProblems = this.problems().length > 0 || this.backup()?.isStopped;
    if (faults.length > 0 || hasProblems) {
      return { health: "degraded", word: "Degraded", why: [leads, ...faults].join(" ") };
    }

    const allAnswer =
      members.length === 1 ? "The only member answers." : `All ${members.length} members answer.`;
    return { health: "well", word: "Healthy", why: `${leads} ${allAnswer}` };
  }

  /** Returns the leader in the last response, or `null` if no member has answered since. */
  #currentLeader() {
    return this.answered ? Model.leaderOf(this.view) : null;
  }

  /** Records the leader of a new response, which may be `null`. Returns the texts of new events. */
  #recordLeader(leader, at) {
    this.#recordLeaderless(!leader, at);

    if (!leader) {
      if (this.leader) this.leaderLostAt ??= this.seenAt ?? at;
      return [];
    }

    const { term } = leader.status;
    const isNew = leader.id !== this.leader?.id || term !== this.leader?.term;
    const lostAt = this.leaderLostAt;
    this.leader = { id: leader.id, term };
    this.leaderLostAt = null;
    if (!isNew) return [];

    const leads = `${leader.name} leads in term ${term}`;
    if (lostAt === null) return [`${leads}.`];

    // This interval lies between two polls, so it is an upper bound.
    return [`${leads}, after less than ${seconds(at - lostAt)} without a leader.`];
  }

  /** Extends, ends or begins a period without a leader. */
  #recordLeaderless(isLeaderless, at) {
    const period = this.leaderless.at(-1);
    const isContinued = period?.isOpen && at - period.to < GAP_MAX;
    if (isContinued) period.to = at;

    if (!isLeaderless) {
      if (period) period.isOpen = false;
    } else if (!isContinued) {
      // The leader was lost at some time after the previous response.
      this.leaderless.push({ from: this.seenAt ?? at, to: at, isOpen: true });
    }
  }

  #recordEvents(news, at) {
    for (const text of news) this.events.unshift({ at, text });
    this.events.splice(EVENTS_MAX);
  }

  #recordMember(member, at) {
    if (member.status) this.last.set(member.id, { status: member.status, at });

    const lane = this.lanes.get(member.id) ?? new Lane();
    lane.name = member.name;
    lane.put(roleOf(member), member.status?.term, at);
    this.lanes.set(member.id, lane);
  }

  /** Records the highest commit index, and its growth per second. */
  #recordThroughput(members, at) {
    // The responding members may have changed, and may report a lower commit index.
    const reported = members.map((member) => member.status?.commit_index ?? 0);
    const commitIndex = Math.max(this.commits.at(-1)?.value ?? 0, ...reported);
    this.commits.push({ at, value: commitIndex });

    let rate = null;
    const earlier = this.commits.findLast((sample) => at - sample.at >= RATE_SPAN);
    if (earlier && at - earlier.at < GAP_MAX) {
      rate = (commitIndex - earlier.value) * 1000 / (at - earlier.at);
    }
    this.throughput.push({ at, value: rate });
  }

  /** Discards the history that no chart can show. */
  #prune(now) {
    // Keep a few extra samples, so that lines start outside the visible area.
    const oldest = now - SPAN_MAX - GAP_MAX;
    const isRecent = (sample) => sample.at >= oldest;

    this.commits = this.commits.filter(isRecent);
    this.throughput = this.throughput.filter(isRecent);
    this.latency = this.latency.filter(isRecent);
    this.leaderless = this.leaderless.filter((period) => period.to >= oldest);

    for (const [id, lane] of this.lanes) {
      lane.segments = lane.segments.filter((segment) => segment.to >= oldest);
      if (lane.segments.length === 0) this.lanes.delete(id);
    }
  }
}

/** The role history of one member. */
class Lane {
  name = "";

  /** The periods with one role and term, oldest first: `{ from, to, role, term }`. */
  segments = [];

  /** Records the member's role and term at a time. */
  put(role, term, at) {
    // The previous role lasts until this sample, unless a gap lies between them.
    const last = this.segments.at(-1);
    if (last && at - last.to < GAP_MAX) {
      last.to = at;
      if (last.role === role && last.term === term) return;
    }

    this.segments.push({ from: at, to: at, role, term });
  }
}

/** Returns a sentence for each member that has joined, left, failed or recovered. */
function memberChanges(oldMembers, newMembers) {
  const news = [];

  for (const member of newMembers) {
    const old = oldMembers.find(({ id }) => id === member.id);
    if (!old) {
      news.push(`${member.name} is a member now.`);
    } else if (old.status && !member.status) {
      news.push(`${member.name} does not answer.`);
    } else if (!old.status && member.status) {
      news.push(`${member.name} answers again.`);
    }
  }

  for (const old of oldMembers) {
    const isRemoved = !newMembers.some(({ id }) => id === old.id);
    if (isRemoved) news.push(`${old.name} is no longer a member.`);
  }

  return news;
}

/** Returns a sentence that names the unreachable members, or an empty text if there are none. */
function describeUnreachable(members) {
  const names = members.filter((member) => !member.status).map((member) => member.name);
  if (names.length === 0) return "";

  const verb = names.length === 1 ? "does" : "do";
  return `${names.join(", ")} ${verb} not answer.`;
}

/** Explains whether the members that answer can elect a leader. */
function explainNoLeader(members) {
  const unreachable = describeUnreachable(members);
  const voters = members.filter((member) => !member.is_learner);
  const quorum = Math.floor(voters.length / 2) + 1;
  const missingVotes = quorum - voters.filter((member) => member.status).length;

  const outlook = missingVotes > 0
    ? `A majority of the ${voters.length} voters is required; start at least ${missingVotes} more.`
    : "An election is in progress.";
  return unreachable ? `${unreachable} ${outlook}` : outlook;
}

/** Returns sentences about the members that do not follow the leader, or do not answer. */
function memberFaults(members, leader) {
  const faults = members
    .filter((member) => member.status && member.status.leader !== leader.id)
    .map((member) => `${member.name} does not follow it.`);

  const unreachable = describeUnreachable(members);
  if (unreachable) faults.push(unreachable);
  return faults;
}

/** Formats a duration with its two largest units, as in `2 h 5 min`. */
export function duration(millis) {
  const totalSeconds = Math.round(millis / 1000);
  const parts = [
    { unit: "d", value: Math.floor(totalSeconds / 86_400) },
    { unit: "h", value: Math.floor(totalSeconds / 3600 % 24) },
    { unit: "min", value: Math.floor(totalSeconds / 60 % 60) },
    { unit: "s", value: totalSeconds % 60 },
  ];

  const largest = parts.findIndex((part) => part.value);
  if (largest === -1) return "0 s";

  const shown = parts.slice(largest, largest + 2).filter((part) => part.value);
  return shown.map(({ value, unit }) => `${value} ${unit}`).join(" ");
}

/** Formats a duration in seconds. A short one has a decimal. */
export function seconds(millis) {
  const decimals = millis < 10_000 ? 1 : 0;
  return `${(millis / 1000).toFixed(decimals)} s`;
}
