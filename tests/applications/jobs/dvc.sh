export DVC_NO_ANALYTICS=1 DVC_SITE_CACHE_DIR=~/site-cache AWS_CA_BUNDLE=$AUTHORITY
mkdir -p .config/dvc
printf '[core]\ncheck_update = false\nanalytics = false\n' >.config/dvc/config
git init -q -b main project
cd project
dvc init -q
source ~/dvc-remote.sh

store() {
    mkdir data
    for number in {1..50}; do random_file "data/$number" "${number}K"; done
    random_file data/model 4M
    dvc add -q data
    dvc push
}

change() {
    random_file data/model 101M # DVC sends parts only above 100 MiB.
    dvc add -q data
    dvc push
}

read_back() {
    mv data ~/expected
    rm -r .dvc/cache
    dvc pull
    diff -r ~/expected data
}

clean_up() {
    rm data.dvc
    dvc gc --workspace --cloud --force
}
