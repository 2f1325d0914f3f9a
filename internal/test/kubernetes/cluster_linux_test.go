// Package kubernetes installs the relay as the docs say, with kubectl and Helm, on a Kubernetes that it starts: the real
// API server and controllers, and a node that runs the pods as processes of this machine.
package kubernetes

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/cache"
	"outbox-relay/internal/test/testenv/pgserver/child"
)

const project = "../../.."

// cluster is a Kubernetes without nodes.
type cluster struct {
	testing.TB
	dir  string // has the files of everybody here
	bin  string // has kubectl, helm and the servers
	url  string // of the API server
	http *http.Client
}

// token is that of the administrator, who everybody here is.
const token = "secret"

// controllers are those that these tests rely on. Without the others, nobody minds that the node has no kubelet.
const controllers = "deployment-controller,replicaset-controller,job-controller,disruption-controller," +
	"endpointslice-controller,serviceaccount-controller,garbage-collector-controller"

func startCluster(t testing.TB) *cluster {
	t.Helper()
	c := &cluster{TB: t, dir: t.TempDir(), http: &http.Client{
		Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}}
	t.Cleanup(c.http.CloseIdleConnections)
	installed, err := cache.CondaPackages(t.Context(), t.Logf, "kubernetes-server=1.34.3", "kubernetes-client=1.34.3", "etcd=3.4.16", "kubernetes-helm=4.2.0")
	c.must(err)
	c.bin = filepath.Join(installed, "bin")

	port := testenv.FreePort(t)
	c.url = fmt.Sprintf("https://127.0.0.1:%d", port)
	c.write("tokens", token+",admin,1,system:masters")
	config := c.write("config", fmt.Sprintf(`{apiVersion: v1, kind: Config, current-context: test,
clusters: [{name: test, cluster: {server: "%s", insecure-skip-tls-verify: true}}],
users: [{name: test, user: {token: %s}}], contexts: [{name: test, context: {cluster: test, user: test}}]}`, c.url, token))
	accounts := testenv.NewAuthority(t)
	accounts.Issue("accounts")

	store, peers := fmt.Sprintf("http://127.0.0.1:%d", testenv.FreePort(t)), fmt.Sprintf("http://127.0.0.1:%d", testenv.FreePort(t))
	c.start("etcd", "--data-dir="+c.path("etcd"), "--unsafe-no-fsync", "--listen-client-urls="+store, "--advertise-client-urls="+store,
		"--listen-peer-urls="+peers, "--initial-advertise-peer-urls="+peers, "--initial-cluster=default="+peers)
	c.start("kube-apiserver", "--etcd-servers="+store, "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", fmt.Sprintf("--secure-port=%d", port), "--cert-dir="+c.path("certificates"),
		"--token-auth-file="+c.path("tokens"), "--authorization-mode=RBAC", "--service-cluster-ip-range=10.0.0.0/24", "--service-account-issuer=https://kubernetes",
		"--service-account-key-file="+accounts.Path("accounts.pem"), "--service-account-signing-key-file="+accounts.Path("accounts.key"))
	testenv.Eventually(t, "the API server is ready", func() bool { return c.call("GET", "/readyz", nil, nil) == nil })
	c.start("kube-controller-manager", "--kubeconfig="+config, "--controllers="+controllers, "--leader-elect=false", "--secure-port=0",
		"--service-account-private-key-file="+accounts.Path("accounts.key"))
	testenv.Eventually(t, "accounts for pods", func() bool {
		return c.call("GET", "/api/v1/namespaces/default/serviceaccounts/default", nil, nil) == nil
	})
	c.sh(`kubectl label namespace default pod-security.kubernetes.io/enforce=restricted`)
	return c
}

// start starts a server that ends with the test.
func (c *cluster) start(server string, args ...string) {
	c.Helper()
	var log child.Log
	cmd := exec.Command(filepath.Join(c.bin, server), args...)
	cmd.Stdout, cmd.Stderr = &log, &log
	process, err := child.Start(cmd, syscall.SIGKILL)
	c.must(err)
	c.Cleanup(func() {
		_ = process.Signal(syscall.SIGKILL) // fails if it has ended, which the log explains
		<-process.Done()
		if text, _ := log.Read(); c.Failed() {
			c.Logf("end of the log of %s:\n%s", server, text[max(0, len(text)-2000):])
		}
	})
}

// within returns the cluster for a subtest.
func (c *cluster) within(t *testing.T) *cluster {
	inner := *c
	inner.TB = t
	return &inner
}

func (c *cluster) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *cluster) path(name string) string { return filepath.Join(c.dir, name) }

func (c *cluster) write(name, text string) string {
	c.Helper()
	c.must(os.WriteFile(c.path(name), []byte(text), 0o600))
	return c.path(name)
}

// sh runs the script in the project's folder, and returns its output. A command that fails fails the test.
func (c *cluster) sh(script string) string {
	c.Helper()
	out, err := c.try(script)
	if err != nil {
		c.Fatalf("%v at:\n%s\n%s", err, script, out)
	}
	return out
}

func (c *cluster) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(c.Context(), 6*time.Minute) // more than Helm waits
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-ec", executing+script)
	cmd.Dir, cmd.WaitDelay = project, 10*time.Second
	cmd.Env = append(os.Environ(), "PATH="+c.bin+":"+os.Getenv("PATH"), "KUBECONFIG="+c.path("config"), "PODS="+c.dir,
		"HELM_CACHE_HOME="+c.path("helm"), "HELM_CONFIG_HOME="+c.path("helm"), "HELM_DATA_HOME="+c.path("helm"))
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// executing replaces what needs a kubelet: kubectl exec deployment/NAME -- COMMAND.
const executing = `kubectl() {
	if [ "$1" != exec ]; then command kubectl "$@"; return; fi
	pod=$(ls "$PODS"/exec-"${2#deployment/}"-* | head -n 1)
	shift 3
	"$pod" "$@"
}
`

// call sends a request to the API server. into gets the answer, if it isn't nil.
func (c *cluster) call(method, path string, body, into any) error {
	text, err := json.Marshal(body)
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(c.Context(), method, c.url+path, bytes.NewReader(text))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+token)
	request.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	answer, err := c.http.Do(request)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	text, err = io.ReadAll(answer.Body)
	if err == nil && answer.StatusCode >= 300 {
		err = fmt.Errorf("%s %s: %s", method, path, text)
	}
	if err != nil || into == nil {
		return err
	}
	return json.Unmarshal(text, into)
}
