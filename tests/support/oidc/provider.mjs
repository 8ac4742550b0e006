// Runs npm's oidc-provider on loopback, and an HTTPS proxy in front of a node's admin port.
// Prints both URLs, and exits when standard input closes. The argument is a JSON object.

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { createRequire } from "node:module";

const { modules, adminPort, certificate, key, clientSecret, people } = JSON.parse(process.argv[2]);
const { Provider } = await import(createRequire(`${modules}/`).resolve("oidc-provider"));

// The provider's own pages load a web font from another host.
const PAGE = `<!doctype html><title>Issuer</title><form><input name="login" aria-label="Login">
  <button>Log in</button><button name="cancel">Cancel</button></form>`;

async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return server.address().port;
}

function forward(request, response) {
  const forwarded = { "x-forwarded-proto": "https", "x-forwarded-for": "127.0.0.7" };
  const { method, url: path } = request;
  const headers = { ...request.headers, ...forwarded };
  const options = { host: "127.0.0.1", port: adminPort, localAddress: "127.0.0.2", agent: false };
  const upstream = http.request({ ...options, method, path, headers }, (answer) =>
    answer.pipe(response.writeHead(answer.statusCode, answer.headers)),
  );
  request.pipe(upstream).on("error", () => response.destroy());
}

async function interact(request, response) {
  const form = new URL(request.url, issuer).searchParams;
  if (!form.has("login")) return response.setHeader("Content-Type", "text/html").end(PAGE);
  const finish = (result) => provider.interactionFinished(request, response, result);
  if (form.has("cancel")) return finish({ error: "access_denied", error_description: "<b>No</b>" });
  const { params } = await provider.interactionDetails(request, response);
  const accountId = form.get("login");
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  return finish({ login: { accountId }, consent: { grantId: await grant.save() } });
}

const tls = { cert: readFileSync(certificate), key: readFileSync(key) };
const proxy = `https://127.0.0.1:${await listen(https.createServer(tls, forward))}`;
const server = http.createServer();
// Browsers treat localhost and 127.0.0.1 as different sites, like a real issuer and console.
const issuer = `http://localhost:${await listen(server)}`;
const redirect_uris = [`http://127.0.0.1:${adminPort}/console/`, `${proxy}/console/`];
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
const provider = new Provider(issuer, {
  clients: [
    { client_id: "confidential", client_secret: clientSecret, redirect_uris },
    { client_id: "public", token_endpoint_auth_method: "none", redirect_uris },
  ],
  claims: { openid: ["sub"], profile: ["preferred_username"], email: ["email"], groups: ["groups"] },
  cookies: { keys: [randomUUID()] },
  features: { devInteractions: { enabled: false }, rpInitiatedLogout: { enabled: false } },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...people[sub] }) }),
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  pkce: { required: () => true },
  renderError: (context, error) => (context.body = error),
});
const serve = provider.callback();
server.on("request", (request, response) =>
  (request.url.startsWith("/interaction/") ? interact : serve)(request, response),
);
console.log(JSON.stringify({ issuer, proxy }));
process.stdin.on("end", () => process.exit()).resume();
