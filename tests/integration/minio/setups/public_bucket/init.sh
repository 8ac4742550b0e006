mc alias set myminio "$ENDPOINT" "$MINIO_ACCESS_KEY" "$MINIO_SECRET_KEY" --api S3v4
mc ready myminio
mc mb -p myminio/assets myminio/media
mc anonymous set download myminio/assets
mc anonymous set public myminio/media/shared
echo 'body {}' > site.css
mc cp --attr 'Cache-Control=max-age=60' site.css myminio/assets/
