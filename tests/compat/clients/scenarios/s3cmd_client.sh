# s3cmd: mb, put in parts, get, sync both ways, cp, mv, ls, du, del, rb.
set -Eeuo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND" >&2' ERR
cd "$SOS_WORK"
host="${SOS_ENDPOINT#*//}"
bucket_host="$host"
if test "${SOS_STYLE:-}" = virtual; then
  bucket_host="%(bucket)s.$host"
  proxy="${HTTP_PROXY#*//}"
  printf '[default]\nproxy_host = %s\nproxy_port = %s\n' "${proxy%:*}" "${proxy#*:}" > "$HOME/.s3cfg"
fi
case "$SOS_ENDPOINT" in https:*) tls="--ssl --ca-certs=$SSL_CERT_FILE";; *) tls=--no-ssl;; esac
s3() { s3cmd --access_key="$AWS_ACCESS_KEY_ID" --secret_key="$AWS_SECRET_ACCESS_KEY" --host="$host" --host-bucket="$bucket_host" $tls --multipart-chunk-size-mb=5 "$@"; }
mkdir -p up/sub down
head -c 17000000 /dev/urandom > up/big
echo one > "up/with space"; echo two > "up/sub/a+b"; : > up/empty
s3 -q mb "s3://$SOS_BUCKET"
s3 -q sync up/ "s3://$SOS_BUCKET/dir/"
s3 -q sync "s3://$SOS_BUCKET/dir/" down/
diff -r up down
s3 -q cp "s3://$SOS_BUCKET/dir/big" "s3://$SOS_BUCKET/copy"
s3 -q mv "s3://$SOS_BUCKET/copy" "s3://$SOS_BUCKET/moved"
s3 -q get --force "s3://$SOS_BUCKET/moved" back
cmp back up/big
test "$(s3 ls -r "s3://$SOS_BUCKET" | wc -l)" = 5
s3 info "s3://$SOS_BUCKET/moved" > /dev/null
s3 du "s3://$SOS_BUCKET" > /dev/null
s3 multipart "s3://$SOS_BUCKET" > /dev/null
# A new bucket rejects public ACLs but accepts a private one. s3cmd also manages the bucket policy.
s3 -q setacl --acl-private -r "s3://$SOS_BUCKET/dir/sub"
if s3 setacl --acl-public "s3://$SOS_BUCKET/moved" 2> err; then exit 1; fi
grep -q AccessControlListNotSupported err
cat > policy <<JSON
{"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::$SOS_BUCKET/moved"}]}
JSON
s3 -q setpolicy policy "s3://$SOS_BUCKET"
s3 info "s3://$SOS_BUCKET" > told
grep -q s3:DeleteObject told
if s3 -q del "s3://$SOS_BUCKET/moved" 2> err; then exit 1; fi
grep -q AccessDenied err
s3 -q delpolicy "s3://$SOS_BUCKET"
s3 -q del -r -f "s3://$SOS_BUCKET"
s3 -q rb "s3://$SOS_BUCKET"
s3cmd --version | cut -d' ' -f3
