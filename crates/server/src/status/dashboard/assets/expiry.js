// The expiry of a key. Each version has its own lease or none, just as it has its own value.

import { call } from "./api.js";
import { duration } from "./model.js";
import { code, hint, leaseName } from "./view.js";

function describe({ lease }) {
  return lease ? ["with the lease ", code(leaseName(lease))] : "never";
}

/** Returns a note on the expiry of the version `after`, unless neither version expires. */
export function expiryChange(before, after) {
  if (after?.value === undefined || !(before?.lease || after.lease)) return "";

  const isChanged = before?.value !== undefined && before.lease !== after.lease;
  return hint("Expiry: ", isChanged && [describe(before), " → "], describe(after));
}

/**
 * Chooses the lease of a write over the version `current`. It is `wanted`, unless that has ended.
 * Returns the `lease`, if any, and a `text` that says whether the key will expire.
 */
export async function chooseLease(wanted, current) {
  if (!wanted) {
    const loss = current?.lease ? ", because it loses its current lease" : "";
    return { text: `After your write, the key will not expire${loss}.` };
  }

  // A TTL has a lease of its own, which the next write ends. The key should still expire then.
  for (const lease of new Set([wanted, current?.lease ?? wanted])) {
    const { TTL = 0 } = await call("lease/timetolive", { ID: lease });
    if (TTL < 0) continue;

    const cause = lease === wanted ? "" : "The earlier lease has ended, so the current one stays. ";
    const effect = `the key will expire in ${duration(Math.max(1, TTL) * 1000)}`;
    const condition = `unless a client renews the lease ${leaseName(lease)}`;
    return { lease, text: `${cause}After your write, ${effect}, ${condition}.` };
  }

  return { text: "The earlier lease has ended. After your write, the key will not expire." };
}
