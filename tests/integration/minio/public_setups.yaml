# Equivalents of the ways in which public projects start MinIO. image_checks.py runs them.
#
#   entrypoint, command, user   as in Compose
#   environment                 in addition to the root keys
#   keys                        the names of the variables for the root keys
#   root_user, port             if they are not admin and 9000
#   mounts                      directories that belong to the user; the first must get the data
#   post_start                  runs in the server's container, at once
#   health                      runs in the server's container until it passes
#   init                        then runs in another container, with $URL, $KEY and $SECRET
#   application                 runs there last, with the alias `app`
#
# Each set-up must end with the bucket `files`.

airbyte:
  command: server /storage
  user: "1000:1000"
  mounts: [/storage]
  init: |
    until /usr/bin/mc config host add store $URL $KEY $SECRET; do sleep 1; done
    /usr/bin/mc mb --ignore-existing store/files
    /usr/bin/mc policy set public store/files

appflowy:
  command: server /data --console-address :9001
  environment: {MINIO_BROWSER_REDIRECT_URL: "http://localhost/minio"}
  application: mc mb app/files

argo-workflows:
  entrypoint: minio server --console-address :9001 /data
  keys: [MINIO_ACCESS_KEY, MINIO_SECRET_KEY]
  post_start: mkdir -p /data/files /data/more
  health: curl -f $URL/minio/health/ready

bitnami:
  mounts: [/bitnami/minio/data]
  environment: {MINIO_DEFAULT_BUCKETS: "files,site:download"}
  health: mc admin info local && sos status
  application: mc cp /etc/hosts app/site/ && curl -f $URL/site/hosts

documenso:
  entrypoint: sh
  command: -c 'mkdir -p /data/files && minio server /data --address :9002 --console-address :9001'
  port: 9002

duckdb:
  command: server /data --console-address :9001
  mounts: [/data, /root/.minio]
  environment:
    MINIO_REGION_NAME: eu-west-1
    MINIO_DOMAIN: minio
    MINIO_ACCESS_KEY: admin
    MINIO_SECRET_KEY: a-long-password
  init: |
    until mc config host add store $URL $KEY $SECRET; do sleep 1; done
    mc admin user add store tester tester-password
    mc admin user info store tester
    mc admin policy attach store readwrite --user tester
    mc mb store/files
  application: |
    mc alias set app $URL tester tester-password
    mc cp /etc/hosts app/files/
    curl -f "$(mc share download --json app/files/hosts | jq -r .share)"

ente:
  command: server /data --address :3200 --console-address :3201
  port: 3200
  root_user: user-a/b+c
  post_start: |
    until mc alias set own $URL $KEY $SECRET; do sleep 0.5; done
    cd /data && mc mb -p files

glitchtip:
  command: server /data --console-address :9001
  health: curl -f http://localhost:9000/minio/health/live
  init: mc alias set store $URL $KEY $SECRET; mc mb --ignore-existing store/files

label-studio:
  command: server /data --console-address :9009
  environment: {MINIO_PROMETHEUS_URL: "http://client:9090", MINIO_PROMETHEUS_AUTH_TYPE: public}
  application: |
    mc mb app/files
    curl -f $URL/minio/v2/metrics/cluster | grep -c '^# TYPE'

lakefs:
  entrypoint: minio server /data --console-address :9001
  keys: []
  application: |
    export MC_HOST_store=http://$KEY:$SECRET@minio:9000
    mc mb store/files store/samples
    mc cp --recursive /usr/share/doc/mc store/samples

lakekeeper:
  environment:
    MINIO_API_PORT_NUMBER: 9000
    MINIO_CONSOLE_PORT_NUMBER: 9001
    MINIO_SCHEME: http
    MINIO_DEFAULT_BUCKETS: files
  health: mc ls local | grep files

laravel-sail:
  command: minio server /data/minio --console-address :8900
  mounts: [/data/minio]
  health: mc ready local
  application: mc mb app/files && curl -fL http://minio:8900/

lobechat:
  entrypoint: |
    /bin/sh -c '
      minio server /etc/minio/data --address :9000 --console-address :9001 &
      until curl -s localhost:9000/minio/health/live; do sleep 1; done
      mc alias set own http://localhost:9000 $MINIO_ROOT_USER $MINIO_ROOT_PASSWORD
      mc mb own/files
      touch /tmp/done
      wait'
  mounts: [/etc/minio/data]
  environment: {MINIO_API_CORS_ALLOW_ORIGIN: "*", MINIO_PORT: 9000, MINIO_LOBE_BUCKET: files}
  health: test -e /tmp/done

loki:
  entrypoint: sh -euc 'mkdir -p /data/files /data/rules && minio server /data'
  environment: {MINIO_PROMETHEUS_AUTH_TYPE: public, MINIO_UPDATE: "off"}
  health: curl -f http://localhost:9000/minio/health/live

milvus:
  command: minio server /minio_data --console-address :9001
  keys: [MINIO_ACCESS_KEY, MINIO_SECRET_KEY]
  mounts: [/minio_data]
  health: curl -f http://localhost:9000/minio/health/live
  application: mc mb app/files

nessie:
  command: server /data
  environment: {MINIO_ADDRESS: ":9000", MINIO_CONSOLE_ADDRESS: ":9090"}
  health: |
    exec 5<>/dev/tcp/localhost/9000
    printf 'GET /minio/health/live HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n\n' >&5
    cat <&5 | head -1 | grep '200 OK'
  init: mc alias set store $URL/ $KEY $SECRET; mc admin info store; mc mb store/files -p

opik:
  entrypoint: /bin/sh -c 'mkdir -p /data && exec minio server --console-address :9090 /data'
  health: wget -q --spider http://localhost:9000/minio/health/live
  init: |
    mc alias set store $URL $KEY $SECRET --api S3v4
    mc mb --ignore-existing store/files
    mc anonymous set download store/files/
  application: mc cp /etc/hosts app/files/ && curl -f $URL/files/hosts

polaris:
  command: server /data --console-address :9001
  init: |
    until curl -s $URL/minio/health/live; do sleep 0.1; done
    mc alias set store $URL $KEY $SECRET
    mc mb store/files

pyiceberg:
  command: server /data --console-address :9001
  environment: {MINIO_DOMAIN: minio}
  init: |
    until mc alias set store $URL $KEY $SECRET; do sleep 1; done
    mc mb store/files
    mc policy set public store/files
  application: mc alias set app $URL $KEY $SECRET --api s3v4 --path off

reactive-resume:
  command: server /data
  application: mc mb app/files

risingwave:
  entrypoint: /bin/sh -ec 'mkdir -p /data/files; /usr/bin/docker-entrypoint.sh "$0" "$@"'
  command: server --address 0.0.0.0:9301 --console-address 0.0.0.0:9400 /data
  port: 9301
  environment: {MINIO_CI_CD: 1, MINIO_DOMAIN: minio, MINIO_PROMETHEUS_AUTH_TYPE: public}
  health: echo >/dev/tcp/127.0.0.1/9301

supabase:
  command: server --console-address :9001 /data
  health: curl -f http://minio:9000/minio/health/live
  init: mc alias set store $URL $KEY $SECRET; mc mb store/files

testcontainers-java:
  command: server --console-address :9001 /data
  keys: []
  health: curl -f $URL/minio/health/live
  application: mc mb app/files

velero:
  command: server /storage --config-dir=/config
  keys: [MINIO_ACCESS_KEY, MINIO_SECRET_KEY]
  mounts: [/storage, /config]
  init: |
    until mc --config-dir=/config config host add store $URL $KEY $SECRET; do sleep 1; done
    mc --config-dir=/config mb -p store/files
