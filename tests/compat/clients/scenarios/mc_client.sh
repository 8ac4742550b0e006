# mc against nodes in MinIO mode: what compose files and administrators commonly run.
set -Eeuo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND" >&2' ERR
cd "$SOS_WORK"
export MC_CONFIG_DIR="$SOS_WORK/mc"
bucket="sos/$SOS_BUCKET"
mkdir -p up/sub down
head -c 17000000 /dev/urandom > big
echo one > "up/with space"; echo two > "up/sub/a+b"; echo three > up/ключ; : > up/empty
mc alias set sos "$SOS_ENDPOINT" "$AWS_ACCESS_KEY_ID" "$AWS_SECRET_ACCESS_KEY"
mc mb "$bucket"
mc mb --ignore-existing --region eu-west-1 "$bucket"

mc mirror -q up "$bucket/dir"
mc mirror -q "$bucket/dir" down
diff -r up down
mc cp -q big "$bucket/big"
mc cat "$bucket/big" | cmp - big
echo piped | mc pipe -q --part-size 5MiB "$bucket/piped"
mc cp -q "$bucket/dir/with space" "$bucket/copy"
mc mv -q "$bucket/dir/sub/a+b" "$bucket/moved"
test "$(mc cat "$bucket/piped" "$bucket/copy" "$bucket/moved" | xargs)" = "piped one two"
test "$(mc ls -r "$bucket" | wc -l)" = 7
mc cp -q --storage-class REDUCED_REDUNDANCY --attr color=red up/empty "$bucket/labelled"
[[ "$(mc stat "$bucket/labelled")" == *"X-Amz-Meta-Color"*red* ]]
[[ "$(mc ls "$bucket/labelled")" == *REDUCED_REDUNDANCY* ]]
mc tag set "$bucket/copy" "team=web"
[[ "$(mc tag list --json "$bucket/copy")" == *'"team":"web"'* ]]

fetch() { curl -sS --retry 10 --retry-delay 1 --retry-all-errors "$@"; }
[[ "$(fetch "$SOS_ENDPOINT/$SOS_BUCKET/copy")" == *AccessDenied* ]]
test "$(fetch "$(mc share download "$bucket/copy" | sed -n 's/^Share: //p')")" = one
for access in download upload public; do
  mc anonymous set "$access" "$bucket"
  [[ "$(mc anonymous get "$bucket")" == *"$access"* ]]
done
test "$(fetch "$SOS_ENDPOINT/$SOS_BUCKET/copy")" = one
mc anonymous set none "$bucket"
mc anonymous set download "$bucket/dir"
test "$(fetch "$SOS_ENDPOINT/$SOS_BUCKET/dir/with%20space")" = one
[[ "$(fetch "$SOS_ENDPOINT/$SOS_BUCKET/copy")" == *AccessDenied* ]]

# The watcher does not say when it is connected, so upload until it reports the object.
mc watch --json --suffix .log "$bucket" > events &
watcher=$!
trap 'kill "$watcher" 2> /dev/null || true' EXIT
for _ in $(seq 100); do
  mc cp -q up/empty "$bucket/a b+c.log"
  if grep -q ObjectCreated:Put events; then break; fi
done
kill "$watcher"
grep -qF "/a b+c.log" events

mc version enable "$bucket"
mc ilm rule add --expire-days 30 --prefix logs/ "$bucket"
mc ilm rule add --noncurrent-expire-days 7 --expire-delete-marker "$bucket"
mc ilm rule add --expire-days 3 --tags "kind=temporary" "$bucket"
test "$(mc ilm rule export "$bucket" | grep -o '"ID"' | wc -l)" = 3
# SOS does not have this extension, and must not store the rule without it.
if mc ilm rule add --expire-days 7 --expire-all-object-versions "$bucket" 2> err; then false; fi
grep -q ExpiredObjectAllVersions err
mc rm "$bucket/copy"
mc undo "$bucket/copy"
test "$(mc cat "$bucket/copy")" = one
mc rm -r --force --versions --bypass "$bucket/dir"
test -z "$(mc ls -r --versions "$bucket/dir/")"
mc rb --force "$bucket"
# The conda-forge build reports no release, so take the version of its package.
basename "$(dirname "$(command -v mc)")"/../conda-meta/minio-client-*.json | cut -d- -f3
