// The present state of the cluster: the banner, the findings and the members.

import { isStopped, roleName } from "./controls.js";
import { duration, roleOf } from "./model.js";
import { page } from "./session.js";
import { $, clock, element, hint, link, meter, patch, setText, size, table } from "./view.js";

/** The word for each health. The members send the first four. */
const WORDS = {
  healthy: "Healthy",
  degraded: "Degraded",
  writes_fail: "Writes fail",
  no_leader: "No leader",
  no_answer: "No answer",
  paused: "Paused",
};

/** The banner after a failed poll. */
const NO_ANSWER = {
  health: "no_answer",
  summary: "This address does not answer, so the page may be out of date. " +
    "Wait, or open the page of another member.",
};

const SEVERITIES = { failure: "✕ Failure", warning: "▲ Warning", advice: "Advice" };

const MEMBER_HEADINGS =
  ["Member", "Role", "Address", "Version", "Uptime", "Memory quota", "Disk quota", "Free disk"];

/** Shows the verdict, or why there is none. The style dims a page that is not up to date. */
export function drawBanner() {
  const { health, summary, findings = [] } = bannerContent();
  const word = WORDS[health] ?? health;

  document.title = `${word} · quorate`;
  $("health").dataset.health = health;
  patch($("health-why"), element("span", {}, summary));
  setText($("health-word"), word);
  document.body.toggleAttribute("data-stale", !page.session.model.answered);

  const worst = findings.find((finding) => finding.severity !== "advice" && !isSummarized(finding));
  const more = $("overview").hidden && link("#", "Findings");
  patch($("health-cause"), worst && element("span", {}, worst.cause, " ", more));
}

/** Returns the `health`, the `summary` and any `findings` for the banner. */
function bannerContent() {
  const { model, pausedAt } = page.session;
  if (pausedAt !== null) {
    const summary = model.answeredAt === null
      ? "No member has answered yet."
      : `This page shows the cluster as it was at ${clock(model.answeredAt, "medium")}.`;
    return { health: "paused", summary: `${summary} Press Resume to see the present state.` };
  }

  if (!model.refusal) return model.verdict() ?? NO_ANSWER;

  // The text may end with a command, so it gets no period.
  const { kind, problem } = model.refusal;
  const summary = problem.charAt(0).toUpperCase() + problem.slice(1);
  return { health: kind === "NoLeader" ? "no_leader" : "no_answer", summary };
}

/** Returns true for the finding about an unreachable member, which the summary already names. */
function isSummarized({ check, member }) {
  const isUnreachable = ({ name, id, status }) => !status && [name, id].includes(member);
  return check === "members" && page.session.model.view.members.some(isUnreachable);
}

/** Shows the findings and the members. */
export function drawOverview() {
  const { model } = page.session;
  const findings = model.verdict()?.findings;
  const emptyText = findings ? "All checks pass." : "The findings are unknown.";
  patch($("findings"), findingList(findings ?? []) ?? hint(emptyText));

  // Without an answer, the statuses in the last response are out of date.
  const members = (model.view?.members ?? []).map((member) =>
    (model.answered ? member : { ...member, status: null }));
  patch($("members"), table(MEMBER_HEADINGS, members.map(memberRow), "The members are unknown."));
}

/** Returns a list of findings, or `null` if there are none. */
export function findingList(findings) {
  const items = findings.map(({ severity, cause, remedy }) => element("li", { className: severity },
    element("strong", {}, SEVERITIES[severity] ?? severity),
    element("span", {}, cause),
    element("span", {}, remedy),
  ));
  return items.length > 0 ? element("ul.findings", {}, items) : null;
}

function memberRow(member) {
  const { id, name, status, is_learner: isLearner, client_urls: urls } = member;
  const freeBytes = status?.capacity?.free_bytes ?? null;

  const roleText = element("span.role", {}, roleName(member), isLearner && " (learner)");
  const role = element("span", { title: member.error ?? "" }, roleText);
  role.dataset.role = roleOf(member);
  role.toggleAttribute("data-stopped", isStopped(member));

  return [
    element("div", {}, element("strong", {}, name), element("span.id", {}, id)),
    role,
    urls.join(" ") || "–",
    status?.version ?? "–",
    status?.uptime_ms === undefined ? "–" : duration(status.uptime_ms),
    quotaCell(status?.quotas?.memory, status?.capacity?.memory),
    quotaCell(status?.quotas?.disk, status?.capacity?.disk),
    freeBytes === null ? "–" : size(freeBytes),
  ];
}

/** Shows the quota in effect, and the member's own capacity if that is much lower. */
function quotaCell(quota, capacity) {
  if (!quota) return "–";

  const { used, limit } = quota;
  if (!limit) return size(used);

  const own = capacity < limit * 0.9 ? `; it can hold ${size(capacity)}` : "";
  return [`${size(used)} of ${size(limit)}${own}`, meter(used, limit)];
}
