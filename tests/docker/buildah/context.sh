# Fills the current directory with the build context. Git cannot hold its modes, owners and hard links.
set -e
umask 022
mkdir -p tree/empty tree/deep/er src/a src/b logs/keep 'with space'
for name in plain.txt other.txt .hidden 'arr[0]' 'with space/é' tree/file setuid tree/deep/er/file \
    src/a/main.c src/a/notes.md src/b/main.c logs/drop logs/keep/this tree/deep/ignored.tmp; do
  echo "$name" > "$name"
done
chown 1234:5678 plain.txt tree/file tree/deep
chmod 600 other.txt
chmod 4755 setuid
chmod 1777 tree/empty
chmod 750 tree/deep
ln tree/file tree/hard
ln -s file tree/relative
ln -s /nowhere tree/dangling
ln -s plain.txt file-link
ln -s src dir-link
tar -cf plain.tar tree
tar -czf packed.tgz -C src a
tar -cJf packed.txz -C src b
gzip -n < plain.txt > text.gz
printf '%s\n' '# comment' logs '!logs/keep' '**/*.tmp' > .dockerignore
