mc alias set myminio "$ENDPOINT" "$MINIO_ROOT_USER" "$MINIO_ROOT_PASSWORD"
mc mb --ignore-existing myminio/records myminio/scratch
mc encrypt set sse-s3 myminio/records
