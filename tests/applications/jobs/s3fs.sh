export CURL_CA_BUNDLE=$AUTHORITY
source s3fs-mount.sh
mountpoint app

store() {
    mkdir -p expected/folder
    for number in {1..10}; do random_file "expected/folder/$number" "$((number * 4))K"; done
    random_file expected/large 30M
    touch expected/empty
    echo text >'expected/a b+c%20é&?#'
    ln -s large expected/link
    cp -a expected app/old
}

change() {
    for file in expected/large app/old/large; do
        printf middle | dd of="$file" bs=1 seek=15M conv=notrunc status=none
        echo end >>"$file"
        chmod 600 "$file"
    done
    python3 -c "import os; os.setxattr('app/old/empty', 'user.colour', b'blue')"
    mv app/old app/new
}

read_back() {
    umount app
    source s3fs-mount.sh
    diff -r --no-dereference expected app/new
    [ "$(ls app)" = new ]
    [ "$(stat -c %a app/new/large)" = 600 ]
    python3 -c "import os; assert os.getxattr('app/new/empty', 'user.colour') == b'blue'"
}

clean_up() {
    rm -r app/new
    umount app
}
