#!/bin/sh
# Makes the images that Dockerfile and docker-compose.yml start from, under their names and without a registry, from
# programs of this machine and of the current folder, where the test has put them. They behave like the official images as far
# as this project relies on that.
set -eu
project=$(dirname "$0")/../../..

# begin begins an image that has the usual commands.
begin() {
	root=$(mktemp -d -p "$PWD")
	busybox=$(command -v busybox)
	mkdir -p "$root/bin" "$root/etc" "$root/usr/local/bin"
	mkdir -m 1777 "$root/tmp"
	echo "root:x:0:0::/root:/bin/sh" > "$root/etc/passwd"
	programs "$busybox"
	for command in $(busybox --list); do ln -s "$busybox" "$root/bin/$command"; done
}

# programs copies programs into the image, with the libraries that they load.
programs() {
	for program; do
		cp --dereference --parents "$program" $(ldd "$program" | grep -o '/[^ ]*') "$root"
	done
}

# compiled_packages copies the compiled relay and its dependencies from Go's build cache into a folder of the image. That makes
# building the relay's image minutes faster. Go still compiles a package there if its sources or flags differ.
compiled_packages() {
	archives=$(CGO_ENABLED=0 go -C "$project" list -trimpath -deps -export -f '{{.Export}}' .)
	mkdir "$root$1"
	(
		cd "$(go env GOCACHE)"
		# Each compiled package is a file HASH-d. Go finds it through an index file *-a that contains the hash, so copy both.
		basename --multiple --suffix=-d $archives | grep -RlF --include='*-a' --file=- . | xargs cp --parents --target-directory="$root$1"
		cp --parents $(realpath --relative-to=. $archives) "$root$1"
	)
}

# finish gives the image its name, and the instructions on stdin.
finish() {
	chmod 755 "$root"
	tar --create --directory "$root" . | docker import - files
	{ echo FROM files; cat; } | docker build --tag "$1" -
	rm -r "$root"
}

begin
mkdir -p "$root/etc/ssl/certs" "$root/usr/local/go"
cp /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs"
(cd "$(go env GOROOT)" && cp -r VERSION go.env bin lib pkg src "$root/usr/local/go")
mv modules/cache/download "$root/modules"
compiled_packages /compiled
finish "$(grep -o 'golang:[^ ]*' "$project/Dockerfile")" <<'EOD'
ENV PATH=/usr/local/go/bin:/bin GOPATH=/go GOCACHE=/compiled GOTOOLCHAIN=local GOPROXY=file:///modules
EOD

begin
mv nats-server "$root/usr/local/bin"
finish nats:2.15-alpine <<'EOD'
ENV PATH=/usr/local/bin:/bin
ENTRYPOINT ["nats-server"]
EOD

begin
for client in psql pg_isready; do
	program=$(ls /usr/lib/postgresql/*/bin/$client | tail -n 1)
	programs "$program"
	ln -s "$program" "$root/usr/local/bin"
done
postgres=$(realpath postgres)
cp -r --parents "$postgres" "$root"
programs "$postgres"/bin/*
echo "postgres:x:70:70::/var/lib/postgresql:/bin/sh" >> "$root/etc/passwd"
mkdir -p "$root/var/lib/postgresql" "$root/var/run/postgresql"
chown 70:70 "$root/var/lib/postgresql" "$root/var/run/postgresql"
cat > "$root/usr/local/bin/entrypoint" <<'END'
#!/bin/sh
set -eu
if [ "$1" = postgres ] && ! [ -e "$PGDATA/PG_VERSION" ]; then
	echo "$POSTGRES_PASSWORD" > /tmp/password
	initdb --username="$POSTGRES_USER" --pwfile=/tmp/password --encoding=UTF8 --locale=C \
		--set=listen_addresses='*' --set=unix_socket_directories=/var/run/postgresql
	echo "host all all all scram-sha-256" >> "$PGDATA/pg_hba.conf"
	pg_ctl --wait --options="-c listen_addresses=" start # nobody reaches it from outside before it is complete
	psql --username="$POSTGRES_USER" --dbname=postgres --command="CREATE DATABASE \"$POSTGRES_DB\""
	pg_ctl --wait stop
fi
exec "$@"
END
chmod +x "$root/usr/local/bin/entrypoint"
finish postgres:18-alpine <<EOD
ENV PATH=/usr/local/bin:$postgres/bin:/bin PGDATA=/var/lib/postgresql/18/docker
ENTRYPOINT ["entrypoint"]
STOPSIGNAL SIGINT
VOLUME /var/lib/postgresql
USER postgres
EOD
