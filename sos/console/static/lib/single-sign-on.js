/** Sends the browser to an OpenID Connect issuer, and hands the issuer's answer to the node. */

import { api } from "./api.js";

const ROUTE = "route-before-sign-in";

export async function startSingleSignOn(provider) {
  const { url } = await api("POST", "sso/start", { body: { provider } });
  try {
    sessionStorage.setItem(ROUTE, location.hash);
  } catch {
    // The browser blocks storage, so the sign-in ends at the list of buckets.
  }
  location.assign(url);
}

/** Does nothing unless an issuer has sent the browser here. Throws ApiError. */
export async function finishSingleSignOn() {
  const body = Object.fromEntries(new URLSearchParams(location.search));
  if (!body.state) return;
  // The code must not stay in the address bar, where a reload would send it again.
  history.replaceState(null, "", location.pathname + takeRoute());
  await api("POST", "sso/finish", { body });
}

function takeRoute() {
  try {
    const route = sessionStorage.getItem(ROUTE) ?? "";
    sessionStorage.removeItem(ROUTE);
    return route;
  } catch {
    return "";
  }
}
