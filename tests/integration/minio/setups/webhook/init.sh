mc alias set myminio "$ENDPOINT" "$MINIO_ROOT_USER" "$MINIO_ROOT_PASSWORD"
mc mb --ignore-existing myminio/photos
mc event add myminio/photos arn:minio:sqs::PRIMARY:webhook --event put,delete --suffix .jpg --ignore-existing
