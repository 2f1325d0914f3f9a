// Package containers runs Dockerfile and docker-compose.yml on a container engine of its own, as the docs say.
//
// The engine and the tests run in namespaces of their own: when the test ends, so do all processes, mounts and networks
// that were made there. The machine's ports, firewall and images are never touched. These namespaces have no way out to
// other networks, so everything is downloaded before.
package containers

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/cache"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/test/testenv/pgserver"
	"outbox-relay/internal/test/testenv/pgserver/child"
)

// variable is set only in the namespaces. It names the folder of the downloads and of the engine.
const variable = "CONTAINERS_FOLDER"

const project = "../../.."

// inNamespaces runs TestContainers again, in namespaces and with an engine of its own.
func inNamespaces(t *testing.T) {
	for _, program := range []string{"dockerd", "busybox", "psql", "ip"} {
		testenv.Program(t, program)
	}
	folder := t.TempDir()
	if err := download(t.Context(), folder, t.Logf); err != nil {
		t.Fatal(err)
	}
	const script = `ip link set lo up
		dockerd --data-root $CONTAINERS_FOLDER/data --exec-root $CONTAINERS_FOLDER/exec --pidfile $CONTAINERS_FOLDER/pid \
			--host $DOCKER_HOST > $CONTAINERS_FOLDER/log 2>&1 &
		"$@"`
	cmd := exec.Command("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc",
		"sh", "-c", script, "sh", os.Args[0], "-test.v", "-test.run=^TestContainers$", "-test.timeout=0")
	cmd.Env = append(os.Environ(), variable+"="+folder, "DOCKER_HOST=unix://"+folder+"/socket", "DOCKER_CONFIG="+folder,
		"DOCKER_BUILDKIT=1", "PATH="+folder+":"+os.Getenv("PATH"))
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	process, err := child.Start(cmd, syscall.SIGKILL)
	if err != nil {
		t.Fatal(err)
	}
	if code := process.ExitCode(); code != 0 {
		t.Errorf("the tests in the namespaces ended with exit code %d", code)
	}
}

type logFunc = func(format string, args ...any)

// download puts everything that comes from a network into folder and into the caches of Go and of this project.
func download(ctx context.Context, folder string, logf logFunc) error {
	postgres, err := pgserver.Fetch(ctx, 18, logf)
	if err != nil {
		return err
	}
	compose, err := cache.CondaPackages(ctx, logf, "docker-compose=2.40.1") // Debian has no package of it
	if err != nil {
		return err
	}
	return errors.Join(
		os.Symlink("/usr/bin/docker", filepath.Join(folder, "docker")), // PATH may have a client that lacks the engine's BuildKit
		os.Symlink(filepath.Join(compose, "bin"), filepath.Join(folder, "cli-plugins")),
		os.Symlink(filepath.Dir(postgres), filepath.Join(folder, "postgres")),
		downloadModules(ctx, folder))
}

// downloadModules gets the modules of the image and of the examples, and builds nats-server.
func downloadModules(ctx context.Context, folder string) error {
	settings, err := machine.RunGo(ctx, project, nil, "env", "GOMODCACHE", "GOPROXY")
	if err != nil {
		return err
	}
	cached, proxies, _ := strings.Cut(settings, "\n")
	image := []string{"GOFLAGS=-modcacherw", "GOMODCACHE=" + folder + "/modules", "GOPROXY=file://" + cached + "/cache/download," + proxies}
	_, err = machine.RunGo(ctx, project, image, "mod", "download")
	_, examplesErr := machine.RunGo(ctx, project+"/examples", nil, "mod", "download")
	_, natsErr := machine.RunGo(ctx, project, []string{"CGO_ENABLED=0"}, "build", "-o", folder, "github.com/nats-io/nats-server/v2")
	return errors.Join(err, examplesErr, natsErr)
}
