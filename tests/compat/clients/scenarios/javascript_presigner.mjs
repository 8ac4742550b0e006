// The presigner of the AWS SDK for JavaScript v3 with default settings, and fetch as the browser.
// The SDK writes the checksum of an empty body into the URLs of PutObject and UploadPart.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
const require = createRequire(`${process.env.SOS_MODULES}/package.json`);
const s3 = require('@aws-sdk/client-s3');
const { getSignedUrl } = require('@aws-sdk/s3-request-presigner');

const Bucket = process.env.SOS_BUCKET;
const endpoint = process.env.SOS_ENDPOINT;
const client = new s3.S3Client({ endpoint, region: 'auto', forcePathStyle: true });

// Retries after no response and after 503, because a node may be restarting.
async function presigned(command, options) {
  const url = await getSignedUrl(client, command);
  for (let attempt = 0; attempt < 20; attempt++) {
    const got = await fetch(url, options)
      .then(async (response) => ({ response, body: Buffer.from(await response.arrayBuffer()) }))
      .catch(() => undefined);
    if (got && got.response.status !== 503) {
      assert.ok(got.response.ok, `${command.constructor.name}: ${got.body.subarray(0, 400)}`);
      return { headers: got.response.headers, body: got.body };
    }
    await new Promise((resume) => setTimeout(resume, 200));
  }
  assert.fail(`no response from ${url}`);
}

await client.send(new s3.CreateBucketCommand({ Bucket }));
for (const Key of ['photo.txt', 'a b+c', 'ключ/😀']) {
  const put = new s3.PutObjectCommand({ Bucket, Key, ContentType: 'text/x', Metadata: { a: 'b' } });
  await presigned(put, { method: 'PUT', body: Key, headers: { 'Content-Type': 'text/x' } });
  const { headers, body } = await presigned(new s3.GetObjectCommand({ Bucket, Key }));
  assert.deepEqual(
    [body.toString(), headers.get('content-type'), headers.get('x-amz-meta-a')],
    [Key, 'text/x', 'b'],
  );
  // The SDK verifies the stored checksum, which must be that of the real body.
  const read = await client.send(new s3.GetObjectCommand({ Bucket, Key }));
  assert.equal(await read.Body.transformToString(), Key);
  await presigned(new s3.DeleteObjectCommand({ Bucket, Key }), { method: 'DELETE' });
}

const object = { Bucket, Key: 'parts' };
const { UploadId } = await client.send(new s3.CreateMultipartUploadCommand(object));
const bodies = [Buffer.alloc(5 * 1024 * 1024, 'abcdefg'), Buffer.from('end')];
const Parts = [];
for (const body of bodies) {
  const PartNumber = Parts.length + 1;
  const part = new s3.UploadPartCommand({ ...object, UploadId, PartNumber });
  const { headers } = await presigned(part, { method: 'PUT', body });
  Parts.push({ PartNumber, ETag: headers.get('etag') });
}
await client.send(
  new s3.CompleteMultipartUploadCommand({ ...object, UploadId, MultipartUpload: { Parts } }),
);
const whole = await presigned(new s3.GetObjectCommand(object));
assert.ok(whole.body.equals(Buffer.concat(bodies)), 'the parts read back as one object');
await client.send(new s3.DeleteObjectCommand(object));
await client.send(new s3.DeleteBucketCommand({ Bucket }));
console.log(require('@aws-sdk/s3-request-presigner/package.json').version);
