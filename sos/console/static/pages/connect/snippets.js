/** The texts that set up S3 clients. Pure. Each snippet takes its key from the environment. */

export const CA_FILE = "sos-ca.crt";
export const ENV_FILE = "sos.env";

/**
 * `hasCa` is true if the client must trust CA_FILE in its working directory.
 * @typedef {{endpoint: string, region: string, bucket: string, prefix: string, hasCa: boolean}} Site
 */

/** Quotes one word for a POSIX shell. */
export function quote(word) {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

const literal = JSON.stringify; // of a string in Python or JavaScript
const lines = (...all) => all.filter((line) => line !== false).join("\n");
const command = (...parts) => parts.filter(Boolean).join(" \\\n  ");

/** Percent-encodes all but the unreserved characters, as Signature Version 4 requires. */
function encode(text) {
  const escaped = (character) => `%${character.charCodeAt(0).toString(16).toUpperCase()}`;
  return encodeURIComponent(text).replace(/[!'()*]/g, escaped);
}

/** @type {Record<string, (site: Site) => string>} */
export const SNIPPETS = {
  "AWS CLI": ({ endpoint, region, bucket, prefix, hasCa }) =>
    command(
      `aws --endpoint-url ${quote(endpoint)} --region ${quote(region)}`,
      hasCa && `--ca-bundle ${CA_FILE}`,
      `s3 ls ${quote(`s3://${bucket}/${prefix}`)}`,
    ),

  Python: ({ endpoint, region, bucket, prefix, hasCa }) =>
    lines(
      "# pip install boto3",
      "import boto3",
      "",
      "s3 = boto3.client(",
      '    "s3",',
      `    endpoint_url=${literal(endpoint)},`,
      `    region_name=${literal(region)},`,
      hasCa && `    verify=${literal(CA_FILE)},`,
      ")",
      `page = s3.list_objects_v2(Bucket=${literal(bucket)}, Prefix=${literal(prefix)})`,
      'for item in page.get("Contents", []):',
      '    print(item["Key"])',
    ),

  JavaScript: ({ endpoint, region, bucket, prefix, hasCa }) =>
    lines(
      "// npm install @aws-sdk/client-s3, and save this as list.mjs",
      hasCa && 'import { readFileSync } from "node:fs";',
      'import { S3 } from "@aws-sdk/client-s3";',
      "",
      "const s3 = new S3({",
      `  endpoint: ${literal(endpoint)},`,
      `  region: ${literal(region)},`,
      "  forcePathStyle: true,",
      hasCa && `  requestHandler: { httpsAgent: { ca: readFileSync(${literal(CA_FILE)}) } },`,
      "});",
      `const page = await s3.listObjectsV2({ Bucket: ${literal(bucket)}, Prefix: ${literal(prefix)} });`,
      "for (const item of page.Contents ?? []) console.log(item.Key);",
    ),

  rclone: ({ endpoint, region, bucket, prefix, hasCa }) =>
    lines(
      command(
        "rclone config create sos s3 provider=Other env_auth=true",
        `endpoint=${quote(endpoint)} region=${quote(region)}`,
      ),
      `rclone ${hasCa ? `--ca-cert ${CA_FILE} ` : ""}lsf ${quote(`sos:${bucket}/${prefix}`)}`,
    ),

  mc: ({ endpoint, bucket, prefix, hasCa }) =>
    lines(
      hasCa && `mkdir -p ~/.mc/certs/CAs && cp ${CA_FILE} ~/.mc/certs/CAs/`,
      command(
        `mc alias set --api S3v4 -- sos ${quote(endpoint)}`,
        '"$AWS_ACCESS_KEY_ID" "$AWS_SECRET_ACCESS_KEY"',
      ),
      `mc ls ${quote(`sos/${bucket}/${prefix}`)}`,
    ),

  s3cmd({ endpoint, region, bucket, prefix, hasCa }) {
    const { host, protocol } = new URL(endpoint);
    return command(
      `s3cmd --host ${quote(host)} --host-bucket ${quote(host)}`,
      `--region ${quote(region)} ${protocol === "https:" ? "--ssl" : "--no-ssl"}`,
      hasCa && `--ca-certs ${CA_FILE}`,
      `ls ${quote(`s3://${bucket}/${prefix}`)}`,
    );
  },

  curl: ({ endpoint, region, bucket, prefix, hasCa }) =>
    command(
      `curl --aws-sigv4 ${quote(`aws:amz:${region}:s3`)}`,
      '--user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY"',
      "--header 'x-amz-content-sha256: UNSIGNED-PAYLOAD'",
      hasCa && `--cacert ${CA_FILE}`,
      quote(`${endpoint}/${encode(bucket)}?list-type=2&prefix=${encode(prefix)}`),
    ),
};

/** The commands that make a client's machine trust CA_FILE. */
export const TRUST_STEPS = {
  "Chrome on Linux": lines(
    "# certutil is in libnss3-tools or nss-tools. Restart the browser afterwards.",
    'db=~/.pki/nssdb; [ -d "$db" ] || db=~/.local/share/pki/nssdb',
    `certutil -d "sql:$db" -A -t C,, -n "SOS $(date +%s)" -i ${CA_FILE}`,
  ),
  "Debian, Ubuntu": lines(
    `sudo cp ${CA_FILE} /usr/local/share/ca-certificates/`,
    "sudo update-ca-certificates",
  ),
  macOS: `sudo security add-trusted-cert -d -k /Library/Keychains/System.keychain ${CA_FILE}`,
  Windows: `certutil -user -addstore Root ${CA_FILE}`,
};

/** A key as a file for a shell to source. */
export function envFile(pair, { endpoint, region }) {
  return lines(
    `export AWS_ACCESS_KEY_ID=${quote(pair.access_key)}`,
    `export AWS_SECRET_ACCESS_KEY=${quote(pair.secret_key)}`,
    Boolean(pair.session_token) && `export AWS_SESSION_TOKEN=${quote(pair.session_token)}`,
    `export AWS_ENDPOINT_URL=${quote(endpoint)}`,
    `export AWS_REGION=${quote(region)}`,
    `export AWS_DEFAULT_REGION=${quote(region)}`,
    "",
  );
}

/** A key as the profile "sos" of ~/.aws/credentials. */
export function profileFile(pair, { endpoint, region }) {
  return lines(
    "[sos]",
    `aws_access_key_id = ${pair.access_key}`,
    `aws_secret_access_key = ${pair.secret_key}`,
    Boolean(pair.session_token) && `aws_session_token = ${pair.session_token}`,
    `endpoint_url = ${endpoint}`,
    `region = ${region}`,
    "",
  );
}
