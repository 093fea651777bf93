// The responses that the dashboard draws. The members decide the health, and record the events.
// All times and durations are in milliseconds.

/** The spans of the chart of roles. The span grows as history accumulates. */
const SPANS = [30_000, 60_000, 120_000];
const SPAN_MAX = SPANS.at(-1);

/** The longest interval between samples that is not shown as a gap. */
const GAP_MAX = 4_000;

/** Returns a member's role in lower case, or `down` if the member is unreachable. */
export function roleOf(member) {
  return member.status ? member.status.role.toLowerCase() : "down";
}

/** The cluster's last known state, and the roles that the page has seen. */
export class Model {
  /** The last response from `/cluster`. An unreachable member has no `status` there. */
  view = null;

  /** The arrival time of the first response. */
  begunAt = null;

  /** The time of day at which the last response arrived, or `null`. */
  answeredAt = null;

  /** True if the last poll has succeeded. */
  answered = false;

  /** The `{ kind, problem }` of the last poll, if the address has refused it with a reason. */
  refusal = null;

  /** The last known `{ status, at }` of each member, by id. */
  last = new Map();

  /** The `Lane` of each member, by id. */
  lanes = new Map();

  /** Records a response from `/cluster`. */
  record(view, at) {
    this.view = view;
    this.begunAt ??= at;
    this.answeredAt = Date.now();
    this.answered = true;
    this.refusal = null;

    for (const member of view.members) this.#recordMember(member, at);
    this.#prune(at);
  }

  /** Records a failed poll. The members' roles are unknown, so their lanes get a gap. */
  recordFailure(refusal = null) {
    this.answered = false;
    this.refusal = refusal;
  }

  /** Returns the current verdict, unless the last poll has failed. */
  verdict() {
    return this.answered ? this.view.verdict : undefined;
  }

  /** Returns the time span of the chart of roles. */
  span(now) {
    const age = now - (this.begunAt ?? now);
    return SPANS.find((span) => age < span) ?? SPAN_MAX;
  }

  /** Returns the reachable leader with the highest term, or `null`. */
  leader() {
    if (!this.answered) return null;

    // A deposed leader keeps its role until it learns of the newer term.
    let leader = null;
    for (const member of this.view.members) {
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
    const leader = this.leader();
    if (!leader || leader.id === member.id) return null;

    const progress = leader.status.peers.find((peer) => peer.id === member.id);
    if (!progress) return null;

    // A new leader's match index is 0 until the member has replied.
    const matchIndex = progress.match_index || this.last.get(member.id)?.status.last_index;
    if (matchIndex === undefined) return null;

    return Math.max(0, leader.status.last_index - matchIndex);
  }

  #recordMember(member, at) {
    if (member.status) this.last.set(member.id, { status: member.status, at });

    const lane = this.lanes.get(member.id) ?? new Lane();
    lane.name = member.name;
    lane.put(roleOf(member), member.status?.term, at);
    this.lanes.set(member.id, lane);
  }

  /** Discards the roles that the chart cannot show. */
  #prune(now) {
    const oldest = now - SPAN_MAX - GAP_MAX;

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
