mc alias set myminio "$ENDPOINT" "$MINIO_ROOT_USER" "$MINIO_ROOT_PASSWORD"
mc mb --ignore-existing myminio/uploads myminio/private myminio/site
mc anonymous set download myminio/site
cat > app.json <<END
{"Version": "2012-10-17", "Statement": [
  {"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::uploads/*"]},
  {"Effect": "Deny", "Action": ["s3:DeleteObject"], "Resource": ["arn:aws:s3:::uploads/audit/*"]}]}
END
mc admin policy create myminio app-policy app.json
mc admin user add myminio app app-secret
mc admin policy attach myminio app-policy --user app
mc admin user svcacct info myminio worker ||
    mc admin user svcacct add myminio app --access-key worker --secret-key worker-secret
mc quota set myminio/uploads --size 64KiB
