# s5cmd: mb, sync both ways, parts, wildcards, copies, pipe, presign, rm, rb.
set -Eeuo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND" >&2' ERR
cd "$SOS_WORK"
export S3_ENDPOINT_URL="$SOS_ENDPOINT"
unset AWS_REGION AWS_DEFAULT_REGION  # s5cmd then asks for the bucket's region
bucket="s3://$SOS_BUCKET"
mkdir -p up/sub down
head -c 11000000 /dev/urandom > big
echo one > "up/with space"; echo two > "up/sub/a+b"; echo three > up/ключ; : > up/empty
s5cmd mb "$bucket"
s5cmd sync up/ "$bucket/dir/"
s5cmd sync "$bucket/dir/*" down/
diff -r up down
s5cmd cp --part-size 5 big "$bucket/big"
s5cmd cp --part-size 5 "$bucket/big" back
cmp big back
s5cmd cp "$bucket/dir/*" "$bucket/copy/"
s5cmd mv "$bucket/copy/sub/a+b" "$bucket/moved"
test "$(s5cmd cat "$bucket/copy/with space")" = one
test "$(s5cmd cat "$bucket/moved")" = two
echo piped | s5cmd pipe --storage-class STANDARD_IA "$bucket/piped"
[[ "$(s5cmd ls --storage-class "$bucket/piped")" == *STANDARD_IA* ]]
url="$(s5cmd presign "$bucket/piped")"
test "$(curl -sS --retry 10 --retry-delay 1 --retry-all-errors "$url")" = piped
test "$(s5cmd ls "$bucket/*" | wc -l)" = 10
s5cmd rm "$bucket/*"
s5cmd rb "$bucket"
# The conda-forge build reports v0.0.0-dev, so take the version of its package.
basename "$(dirname "$(command -v s5cmd)")"/../conda-meta/s5cmd-*.json | cut -d- -f2
