mc alias set myminio "$ENDPOINT" "$MINIO_ROOT_USER" "$MINIO_ROOT_PASSWORD"
mc rb --force myminio/warehouse || true
mc mb --region eu-west-1 myminio/warehouse
mc admin user add myminio catalog catalog-secret
mc admin group add myminio engines catalog
mc admin policy attach myminio readwrite --group engines
