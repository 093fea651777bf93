// The dashboard's state, built from timestamped samples. It uses neither the DOM nor the network.

/** The chart spans in milliseconds. The span grows as history accumulates. */
const SPANS = [30_000, 60_000, 120_000];
const SPAN_MAX = SPANS.at(-1);

/** The longest interval between samples that is not shown as a gap. */
const GAP_MAX = 4_000;

/** The minimum window for a rate, which smooths the chart. */
const RATE_SPAN = 1_000;

const EVENTS_MAX = 50;

/** Returns a member's role in lower case, or `down` if the member is unreachable. */
export const roleOf = (member) => (member.status ? member.status.role.toLowerCase() : "down");

export class Model {
  constructor() {
    /** The last response and its arrival time. */
    this.view = null;
    this.seenAt = null;
    this.begunAt = null;
    /** True unless all members were unreachable at the last attempt. */
    this.answered = false;
    /** The last known status of each member, by id. */
    this.last = new Map();
    /** The role history of each member, by id: `{ name, segments: [{ from, to, role, term }] }`. */
    this.lanes = new Map();
    /** The periods without a reachable leader: `[{ from, to }]`. */
    this.leaderless = [];
    /** Samples of the commit index, entries per second, and read latency in milliseconds. */
    this.commits = [];
    this.throughput = [];
    this.latency = [];
    /** The events, newest first: `{ at, text }`. */
    this.events = [];
    this.leader = null;
    /** The time when the previous leader was last seen, while there is no leader. */
    this.leaderLostAt = null;
  }

  /** Records a response from `/cluster`. Returns the texts of the new events. */
  record(view, at) {
    const news = this.#compare(view, at);
    this.view = view;
    this.seenAt = at;
    this.begunAt ??= at;
    this.answered = true;
    for (const member of view.members) {
      if (member.status) this.last.set(member.id, { status: member.status, at });
      this.#lane(member.id, member.name).put(roleOf(member), member.status?.term, at);
    }
    const commits = view.members.map((member) => member.status?.commit_index ?? 0);
    this.#count(Math.max(0, ...commits), at);
    this.#prune(at);
    return news;
  }

  /** Records that no member responded. Returns the texts of the new events. */
  recordFailure(at) {
    const news = this.answered ? ["No member answers."] : [];
    this.answered = false;
    for (const lane of this.lanes.values()) lane.put("down", undefined, at);
    this.#leaderless(true, at);
    this.throughput.push({ at, value: null });
    this.#prune(at);
    return this.#note(news, at);
  }

  /** Records a read latency in milliseconds, or `null` for a failed read. */
  measured(value, at) {
    this.latency.push({ at, value });
  }

  /** Returns the time span of the charts. */
  span(now) {
    const age = now - (this.begunAt ?? now);
    return SPANS.find((span) => age < span) ?? SPAN_MAX;
  }

  /** Returns the reachable leader with the highest term. */
  static leaderOf(view) {
    const leaders = view.members.filter((member) => roleOf(member) === "leader");
    return leaders.reduce((a, b) => (a && b.status.term < a.status.term ? a : b), null);
  }

  /**
   * Returns the number of entries that a member is behind the leader, or `null` if unknown. Uses
   * the leader's match index if available, and otherwise the member's last reported index.
   */
  lag(member) {
    const leader = this.answered && Model.leaderOf(this.view);
    if (!leader || leader.id === member.id) return null;
    const peer = leader.status.peers.find((peer) => peer.id === member.id);
    const matchIndex = peer?.match_index || this.last.get(member.id)?.status.last_index;
    return peer && matchIndex !== undefined ? Math.max(0, leader.status.last_index - matchIndex) : null;
  }

  /** Returns the distinct problems that the members report, such as alarms and full disks. */
  problems() {
    const members = this.answered ? this.view.members : [];
    return [...new Set(members.flatMap((member) => member.status?.problems ?? []))];
  }

  /** Describes the backup, if a member has one: `{ words, leader, isStopped }`. */
  backup() {
    if (!this.answered || !this.view.members.some((member) => member.status?.backup)) return null;
    const leader = Model.leaderOf(this.view);
    const backup = leader?.status.backup;
    if (!backup || backup.problems.includes("unset")) {
      const cause = leader ? `the leader ${leader.name} lacks --backup-url` : "there is no leader";
      return { words: `The backup has stopped, because ${cause}.`, isStopped: true };
    }
    const age = `The backup was last up to date ${duration(backup.age_ms)} ago.`;
    const isPending = backup.revision === null || backup.age_ms === null;
    return { words: isPending ? "No upload is complete yet." : age, leader };
  }

  /** Returns the leader's description of a pending upgrade, or an empty text. */
  upgrade() {
    return (this.answered && Model.leaderOf(this.view)?.status.upgrade) || "";
  }

  /** Returns the cluster's health: `{ health, word, why }`. */
  health() {
    if (!this.answered) {
      const why = this.view ? "Showing the last known state." : "";
      return { health: "lost", word: "No member answers", why };
    }
    const { members } = this.view;
    const silent = members.filter((member) => !member.status);
    const voters = members.filter((member) => !member.is_learner);
    const answering = voters.filter((member) => member.status).length;
    const names = silent.map((member) => member.name).join(", ");
    const missing = silent.length === 1 ? `${names} does not answer.` : `${names} do not answer.`;
    const leader = Model.leaderOf(this.view);
    if (!leader) {
      const quorum = Math.floor(voters.length / 2) + 1;
      const why = answering >= quorum
        ? `${silent.length ? `${missing} ` : ""}An election is in progress.`
        : `${missing} A majority of the ${voters.length} voters is required; start at least ${quorum - answering} more.`;
      return { health: "lost", word: "No leader", why };
    }
    const leads = `${leader.name} leads in term ${leader.status.term}.`;
    const apart = members.filter((member) => member.status && member.status.leader !== leader.id);
    if (silent.length || apart.length || this.problems().length || this.backup()?.isStopped) {
      const faults = apart.map((member) => `${member.name} does not follow it.`);
      const why = [leads, ...faults, ...(silent.length ? [missing] : [])].join(" ");
      return { health: "degraded", word: "Degraded", why };
    }
    const all = members.length === 1 ? "The only member" : `All ${members.length} members`;
    return { health: "well", word: "Healthy", why: `${leads} ${all} answer${members.length === 1 ? "s" : ""}.` };
  }

  /** Records and returns the changes since the previous response. */
  #compare(view, at) {
    const news = [];
    const before = new Map((this.view?.members ?? []).map((member) => [member.id, member]));
    for (const member of view.members) {
      const old = before.get(member.id);
      if (!old) {
        if (this.view) news.push(`${member.name} is a member now.`);
        continue;
      }
      before.delete(member.id);
      if (old.status && !member.status) news.push(`${member.name} does not answer.`);
      if (!old.status && member.status) news.push(`${member.name} answers again.`);
    }
    for (const gone of before.values()) news.push(`${gone.name} is no longer a member.`);

    const leader = Model.leaderOf(view);
    const now = leader && { id: leader.id, term: leader.status.term };
    if (now && (now.id !== this.leader?.id || now.term !== this.leader?.term)) {
      const since = this.leaderLostAt;
      // This interval lies between two polls, so it is an upper bound.
      const pause = since === null ? "" : `, after less than ${seconds(at - since)} without a leader`;
      news.push(`${leader.name} leads in term ${now.term}${pause}.`);
    }
    this.#leaderless(!now, at);
    if (now) this.leaderLostAt = null;
    else if (this.leader && this.leaderLostAt === null) this.leaderLostAt = this.seenAt ?? at;
    if (now) this.leader = now;
    return this.#note(news, at);
  }

  #note(news, at) {
    this.events.unshift(...news.map((text) => ({ at, text })).reverse());
    this.events.length = Math.min(this.events.length, EVENTS_MAX);
    return news;
  }

  #lane(id, name) {
    const lane = this.lanes.get(id) ?? new Lane();
    lane.name = name;
    this.lanes.set(id, lane);
    return lane;
  }

  #leaderless(isLeaderless, at) {
    const last = this.leaderless.at(-1);
    const continues = last?.open && at - last.to < GAP_MAX;
    if (continues) last.to = at;
    if (last?.open && !isLeaderless) last.open = false;
    if (isLeaderless && !continues) this.leaderless.push({ from: this.seenAt ?? at, to: at, open: true });
  }

  #count(commit, at) {
    // The responding members may have changed, and may report a lower commit index.
    const value = Math.max(commit, this.commits.at(-1)?.value ?? 0);
    this.commits.push({ at, value });
    const from = this.commits.findLast((sample) => RATE_SPAN <= at - sample.at);
    const isKnown = from && at - from.at < GAP_MAX;
    this.throughput.push({ at, value: isKnown ? (value - from.value) * 1000 / (at - from.at) : null });
  }

  #prune(now) {
    // Keep a few extra samples, so that lines start outside the visible area.
    const from = now - SPAN_MAX - GAP_MAX;
    const isSeen = (sample) => from <= sample.at;
    this.commits = this.commits.filter(isSeen);
    this.throughput = this.throughput.filter(isSeen);
    this.latency = this.latency.filter(isSeen);
    this.leaderless = this.leaderless.filter((gap) => from <= gap.to);
    for (const [id, lane] of this.lanes) {
      lane.segments = lane.segments.filter((segment) => from <= segment.to);
      if (!lane.segments.length) this.lanes.delete(id);
    }
  }
}

/** The role history of one member. */
class Lane {
  segments = [];

  put(role, term, at) {
    const last = this.segments.at(-1);
    const isNear = last && at - last.to < GAP_MAX;
    if (isNear) last.to = at;
    if (isNear && last.role === role && last.term === term) return;
    this.segments.push({ from: at, to: at, role, term });
  }
}

/** Formats a duration with its two largest units. */
export function duration(millis) {
  const total = Math.round(millis / 1000);
  const parts = [[total / 86_400, "d"], [total / 3600 % 24, "h"], [total / 60 % 60, "min"]];
  const all = [...parts, [total % 60, "s"]].map(([value, unit]) => [Math.floor(value), unit]);
  const first = all.findIndex(([value]) => value);
  return all.slice(first, first + 2).filter(([value]) => value).flat().join(" ") || "0 s";
}

/** Formats a duration in seconds. */
export const seconds = (millis) => `${(millis / 1000).toFixed(millis < 10_000 ? 1 : 0)} s`;
