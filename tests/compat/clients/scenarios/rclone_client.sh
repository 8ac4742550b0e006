# rclone: 1,000 files with unusual keys, sync and check both ways, parts, move, cat, rcat, purge.
set -Eeuo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND" >&2' ERR
cd "$SOS_WORK"
# The SDK in rclone 1.60 rejects this variable when rclone uses its own transport. All Go programs
# read SSL_CERT_FILE instead.
unset AWS_CA_BUNDLE
export RCLONE_CONFIG=/dev/null RCLONE_S3_PROVIDER=Other RCLONE_S3_ENV_AUTH=true RCLONE_S3_ENDPOINT="$SOS_ENDPOINT"
export RCLONE_S3_LIST_URL_ENCODE=true RCLONE_S3_UPLOAD_CUTOFF=5M RCLONE_S3_CHUNK_SIZE=5M RCLONE_S3_REGION=us-east-1
if test "${SOS_STYLE:-}" = virtual; then export RCLONE_S3_FORCE_PATH_STYLE=false; fi
# With V1 listings, rclone 1.60 decodes a page's last key twice and loses a key that contains "%".
export RCLONE_S3_LIST_VERSION=2
python3 - <<'PY'
import os, random
random.seed(7)
letters = list("abcXYZ 019+%#?&='\"()[]{}~*;,!@$^_-.") + ["é", "日", "😀", "\u0301", "\x07"]
made = set()
while len(made) < 1000:
    parts = ["".join(random.choice(letters) for _ in range(random.randint(1, 30))) for _ in range(random.randint(1, 4))]
    if any(part.strip(".") == "" for part in parts) or any(len(p.encode()) > 200 for p in parts):
        continue
    path = os.path.join("up", *parts)
    if path in made or any(path.startswith(other + "/") or other.startswith(path + "/") for other in made):
        continue
    try:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "w") as file:
            file.write(path)
    except OSError:
        continue
    made.add(path)
PY
head -c 21000000 /dev/urandom > up/big
rclone mkdir ":s3:$SOS_BUCKET"
rclone sync up ":s3:$SOS_BUCKET/dir" --transfers 16 --checkers 16
rclone check up ":s3:$SOS_BUCKET/dir" --checkers 16 > check 2>&1 || { tail -3 check >&2; exit 1; }
grep " 0 differences found" check > /dev/null
rclone sync ":s3:$SOS_BUCKET/dir" down --transfers 16 --checkers 16
rclone check ":s3:$SOS_BUCKET/dir" down --checkers 16 > check 2>&1 || { tail -3 check >&2; exit 1; }
grep " 0 differences found" check > /dev/null
diff -r up down
rclone moveto ":s3:$SOS_BUCKET/dir/big" ":s3:$SOS_BUCKET/moved"
rclone cat ":s3:$SOS_BUCKET/moved" | cmp - up/big
echo streamed | rclone rcat ":s3:$SOS_BUCKET/stream"
test "$(rclone cat ":s3:$SOS_BUCKET/stream")" = streamed
rclone touch ":s3:$SOS_BUCKET/stream"
rclone purge ":s3:$SOS_BUCKET"
rclone version > version
sed -n '1s/rclone v//p' version
