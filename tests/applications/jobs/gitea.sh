export SSL_CERT_FILE=$AUTHORITY
export CURL_CA_BUNDLE=$AUTHORITY GIT_SSL_CAINFO=$AUTHORITY # Its clients follow redirects to SOS.
cat >>app.ini <<END
[server]
HTTP_ADDR = 127.0.0.1
ROOT_URL = http://127.0.0.1:3000/
DISABLE_SSH = true
OFFLINE_MODE = true
LFS_START_SERVER = true
[database]
DB_TYPE = sqlite3
SQLITE_TIMEOUT = 60000
[log]
LEVEL = warn
[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2_v1
[cron.update_checker]
ENABLED = false
[cron.cleanup_packages]
OLDER_THAN = 1ms
RUN_AT_START = false
END
run_gitea() { as_nobody gitea --work-path ~/gitea --config ~/app.ini "$@"; }
site=http://ada:password1@127.0.0.1:3000
repository=api/v1/repos/ada/data
package=api/packages/ada/generic/tool/1
call() { curl -fsSL "$site/$1" "${@:2}"; }

run_gitea migrate
run_gitea admin user create --admin --username ada --password password1 --email ada@example.com \
    --must-change-password=false
run_gitea web &
wait_until curl -fs -o /dev/null "$site/api/healthz"
git config --global user.name Ada
git config --global user.email ada@example.com
git lfs install --skip-repo

push() {
    random_file "data/$1" 18M # Gitea sends parts of 16 MiB.
    git -C data lfs track "$1"
    git -C data add .
    git -C data commit -qm "Add $1"
    git -C data push -q "$site/ada/data.git" main
}

store() {
    call api/v1/user/repos -d name=data -o /dev/null
    git init -q -b main data
    push first
    random_file tool 2M
    call "$package/tool" -T tool
    wait_until call "$repository/releases" -d tag_name=v1 # Gitea registers a push with a delay.
    call "$repository/releases/1/assets" -F 'attachment=@tool;filename=é a+b.zip'
}

change() {
    push second
}

read_back() {
    git clone -q "$site/ada/data.git" clone
    diff -r --exclude=.git data clone
    call "$package/tool" | cmp tool
    call ada/data/releases/download/v1/%C3%A9%20a+b.zip -D headers | cmp tool
    grep -i '^location: https://s3.example.com/' headers
}

# The API starts the task in the background, and the doctor counts the blobs in the bucket.
has_no_packages() {
    call api/v1/admin/cron/cleanup_packages -X POST
    run_gitea doctor check --run storage-packages >report
    grep 'Found 0 .*package blob' report
}

clean_up() {
    call "$repository" -X DELETE
    call "$package" -X DELETE
    wait_until has_no_packages
}
