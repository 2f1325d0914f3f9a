// Package debezium runs Debezium Server's own release, with its outbox router and its JetStream sink.
// The benchmarks compare the relay with it, and the tests follow docs/debezium.md against it.
package debezium

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/test/testenv/cache"
)

// Version is the release of Debezium Server that Install downloads.
const Version = "3.6.1.Final"

// Subjects matches the subjects that the router gives its messages by default.
const Subjects = "outbox.event.>"

// StopCode is the exit code of a server that SIGTERM has stopped.
const StopCode = 143

// Installation is the unpacked server, and a JVM for it.
type Installation struct {
	java   string
	server string
}

// Install downloads the server, which has 780 MB, and a JDK. Both stay in the machine's cache. It needs mvn and micromamba.
func Install(ctx context.Context, logf func(format string, args ...any)) (Installation, error) {
	jdk, err := cache.CondaPackages(ctx, logf, "openjdk=25")
	if err != nil {
		return Installation{}, err
	}
	server, err := cache.Folder(ctx, "debezium-server-"+Version, func(work, _ string) (string, error) {
		logf("downloading Debezium Server %s with Maven, once", Version)
		download := exec.CommandContext(ctx, "mvn", "--quiet", "--batch-mode", "dependency:copy",
			"-Dartifact=io.debezium:debezium-server-dist:"+Version+":tar.gz", "-DoutputDirectory="+work)
		download.Dir = work
		if err := cache.Run(logf, download); err != nil {
			return "", err
		}
		unpack := exec.CommandContext(ctx, "tar", "-xzf", "debezium-server-dist-"+Version+".tar.gz")
		unpack.Dir = work
		return filepath.Join(work, "debezium-server"), cache.Run(logf, unpack)
	})
	return Installation{java: filepath.Join(jdk, "lib", "jvm", "bin", "java"), server: server}, err
}

// Connector describes one server. Settings that it doesn't name keep Debezium's defaults.
type Connector struct {
	// Dir gets the server's configuration and its offsets. A server that starts in the same folder continues from these offsets.
	Dir         string
	PostgresURL string
	NATSURL     string
	// Table is the outbox, with its schema.
	Table       string
	Slot        string
	Publication string
	// Properties are additional lines for application.properties.
	Properties []string
	JVMOptions []string
}

// Command writes the connector's configuration, and returns the command that runs it. The server logs to stderr.
// It takes no snapshot and creates no stream.
func (in Installation) Command(c Connector) (*exec.Cmd, error) {
	properties, err := c.formatProperties()
	if err != nil {
		return nil, err
	}
	config := filepath.Join(c.Dir, "config")
	err = errors.Join(os.MkdirAll(config, 0o700), os.WriteFile(filepath.Join(config, "application.properties"), []byte(properties), 0o600))
	if err != nil {
		return nil, err
	}
	// Source: the server's run.sh, which works only inside the installation.
	classPath := filepath.Join(in.server, "debezium-server-dist-"+Version+"-runner.jar") + ":" + filepath.Join(in.server, "lib", "*")
	cmd := exec.Command(in.java, slices.Concat(c.JVMOptions, []string{"-cp", classPath, "io.debezium.server.Main"})...)
	cmd.Dir = c.Dir
	return cmd, nil
}

func (c Connector) formatProperties() (string, error) {
	database, err := pgconn.ParseConfig(c.PostgresURL)
	if err != nil {
		return "", err
	}
	lines := []string{
		"quarkus.http.host=127.0.0.1",
		"quarkus.http.port=0",
		"quarkus.log.console.stderr=true",
		"quarkus.log.console.json=false",
		"debezium.sink.type=nats-jetstream",
		"debezium.sink.nats-jetstream.url=" + c.NATSURL,
		"debezium.source.connector.class=io.debezium.connector.postgresql.PostgresConnector",
		"debezium.source.database.hostname=" + database.Host,
		fmt.Sprint("debezium.source.database.port=", database.Port),
		"debezium.source.database.user=" + database.User,
		"debezium.source.database.password=" + database.Password,
		"debezium.source.database.dbname=" + database.Database,
		"debezium.source.plugin.name=pgoutput",
		"debezium.source.slot.name=" + c.Slot,
		"debezium.source.publication.name=" + c.Publication,
		"debezium.source.table.include.list=" + c.Table,
		"debezium.source.topic.prefix=shop",
		"debezium.source.snapshot.mode=no_data",
		"debezium.source.offset.storage.file.filename=" + filepath.Join(c.Dir, "offsets.dat"),
		"debezium.transforms=outbox",
		"debezium.transforms.outbox.type=io.debezium.transforms.outbox.EventRouter",
	}
	return strings.Join(append(lines, c.Properties...), "\n") + "\n", nil
}
