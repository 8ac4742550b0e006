export SSL_CERT_FILE=$AUTHORITY
cat >>registry.yml <<END
version: 0.1
http: {addr: "127.0.0.1:5000"}
log: {level: warn, accesslog: {disabled: true}}
END
mount -t tmpfs tmpfs /var/lib # As root, skopeo keeps a cache there.
docker-registry serve registry.yml &
wait_until curl -fs http://127.0.0.1:5000/v2/
images=docker://127.0.0.1:5000/team

copy() { skopeo --insecure-policy copy -q --src-tls-verify=false --dest-tls-verify=false "$@"; }

push() {
    random_file content "$2"
    tar c content | gzip -1 >"$1.tgz"
    copy "tarball:$1.tgz" "$images/$1:1"
}

# Usage: pull IMAGE LAYER
pull() {
    copy "$images/$1:1" dir:pulled
    cmp "$2" "pulled/$(sha256sum "$2" | cut -c1-64)"
    rm -r pulled
}

remove() {
    for image; do skopeo delete --tls-verify=false "$images/$image:1"; done
    docker-registry garbage-collect registry.yml
}

store() {
    push large 35M # The registry moves a layer above 32 MiB with UploadPartCopy.
}

change() {
    push small 2M
    copy "$images/large:1" "$images/large-copy:1"
}

read_back() {
    pull large large.tgz
    pull small small.tgz
    [ "$(curl -fsS http://127.0.0.1:5000/v2/_catalog | grep -o team/ | wc -l)" = 3 ]
}

clean_up() {
    remove large small
    pull large-copy large.tgz
    remove large-copy
}
