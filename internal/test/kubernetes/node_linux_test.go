package kubernetes

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
	"outbox-relay/internal/test/testenv/pgserver/child"
)

// node runs the pods of a cluster as a kubelet would, but as processes of this machine: with the variables and files that the
// pod gives them, and again when they end. Containers of other images than the relay's do nothing.
type node struct {
	*cluster
	relay string // the program
	pods  map[string]*running
	told  string // the last fault
}

// running is a pod that has been started.
type running struct {
	processes []*process
	ip        string
	reported  string // the status that the API server has
	ending    bool   // it was told to end
}

// process is a container.
type process struct {
	container
	script  string // runs the relay's program with the container's variables; empty: it does nothing
	address string // of the HTTP port
	child   *child.Process
	log     child.Log
	starts  int
	ended   time.Time // of the last start
}

// startNode starts a node that ends with the test.
func startNode(c *cluster) {
	c.Helper()
	n := &node{cluster: c, relay: testenv.RelayBinary(c), pods: map[string]*running{}}
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			n.round()
			select {
			case <-stop:
				return
			case <-time.After(100 * time.Millisecond):
			}
		}
	}()
	c.Cleanup(func() {
		close(stop)
		<-stopped
		for _, r := range n.pods {
			r.signal(syscall.SIGKILL)
			for _, p := range r.processes {
				if text, _ := p.log.Read(); c.Failed() && text != "" {
					c.Logf("output of %s:\n%s", p.script, text)
				}
			}
		}
	})
}

// round takes each pod a step further. What fails is tried again in the next.
func (n *node) round() {
	var list struct{ Items []pod }
	if err := n.call("GET", "/api/v1/pods", nil, &list); err != nil && n.Context().Err() == nil {
		n.Errorf("list the pods: %v", err)
	}
	for _, p := range list.Items {
		if err := n.step(&p); err != nil && n.told != err.Error() {
			n.told = err.Error()
			n.Logf("pod %s: %v", p.Metadata.Name, err)
		}
	}
}

func (n *node) step(p *pod) (err error) {
	r := n.pods[p.Metadata.UID]
	switch {
	case p.Metadata.DeletionTimestamp != "" && r != nil && !r.ending:
		r.ending = true
		r.signal(syscall.SIGTERM)
		return nil
	case p.Metadata.DeletionTimestamp != "" && r != nil && r.alive():
		return nil
	case p.Metadata.DeletionTimestamp != "":
		delete(n.pods, p.Metadata.UID)
		_ = os.Remove(n.script(p)) // there is none if the pod never started
		return n.call("DELETE", p.path(""), map[string]any{"gracePeriodSeconds": 0}, nil)
	case p.Spec.NodeName == "":
		return n.call("POST", p.path("/binding"), map[string]any{
			"metadata": map[string]string{"name": p.Metadata.Name}, "target": map[string]string{"kind": "Node", "name": "node"}}, nil)
	case r == nil:
		if flaw := p.flaw(); flaw != "" {
			n.Errorf("pod %s: %s", p.Metadata.Name, flaw)
		}
		if r, err = n.prepare(p); err != nil {
			return err
		}
		n.pods[p.Metadata.UID] = r
	}
	once := p.Spec.RestartPolicy == "Never"
	if err := r.run(once); err != nil {
		return err
	}
	status := r.status(once)
	if text := fmt.Sprint(status); text != r.reported {
		r.reported = text
		return n.call("PATCH", p.path("/status"), map[string]any{"status": status}, nil)
	}
	return nil
}

// prepare writes the files of the pod's containers.
func (n *node) prepare(p *pod) (*running, error) {
	r := &running{ip: fmt.Sprintf("10.1.0.%d", len(n.pods)+2)}
	for _, c := range p.containers() {
		process := &process{container: c}
		r.processes = append(r.processes, process)
		if !strings.Contains(c.Image, "outbox-relay") {
			continue
		}
		root := n.path(p.Metadata.UID + "-" + c.Name)
		for _, mount := range c.VolumeMounts {
			files, err := n.files(p, mount.Name)
			if err != nil {
				return nil, err
			}
			if err := writeFiles(root, mount.MountPath, files); err != nil {
				return nil, err
			}
		}
		port, err := pgserver.FreePort()
		if err != nil {
			return nil, err
		}
		process.address = fmt.Sprintf("127.0.0.1:%d", port)
		process.script = n.script(p)
		if err := os.WriteFile(process.script, []byte(process.text(root, n.relay)), 0o700); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// script is where the script of the pod's relay is.
func (n *node) script(p *pod) string { return n.path("exec-" + p.Metadata.Name) }

// text is the script's. The container's root is that folder.
func (c *process) text(root, relay string) string {
	text := "#!/bin/sh\nunset KUBECONFIG\n"
	for _, v := range c.Env {
		if v.Name == "OUTBOX_HTTP_ADDR" { // all pods share this machine's ports
			v.Value = c.address
		}
		text += fmt.Sprintf("export %s='%s'\n", v.Name, within(root, v.Value))
	}
	return text + fmt.Sprintf("[ \"$1\" != /outbox-relay ] || shift\nexec %s \"$@\"\n", relay)
}

// within moves the paths in text that are a container's below its root.
func within(root, text string) string {
	return strings.ReplaceAll(text, "/etc/outbox-relay", root+"/etc/outbox-relay")
}

func writeFiles(root, dir string, files map[string][]byte) error {
	if err := os.MkdirAll(root+dir, 0o700); err != nil {
		return err
	}
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(root+dir, name), []byte(within(root, string(content))), 0o600); err != nil {
			return err
		}
	}
	return nil
}

// files returns those of a volume, by name. What comes from no Secret has none.
func (n *node) files(p *pod, name string) (map[string][]byte, error) {
	v := p.Spec.Volumes[slices.IndexFunc(p.Spec.Volumes, func(v volume) bool { return v.Name == name })]
	if v.Secret.SecretName != "" {
		return n.secret(p, v.Secret.SecretName)
	}
	files := map[string][]byte{}
	for _, source := range v.Projected.Sources {
		secret, err := n.secret(p, source.Secret.Name)
		if err != nil {
			return nil, err
		}
		for _, item := range source.Secret.Items {
			content, ok := secret[item.Key]
			if !ok {
				return nil, fmt.Errorf("the Secret %s has no key %s", source.Secret.Name, item.Key)
			}
			files[item.Path] = content
		}
	}
	return files, nil
}

func (n *node) secret(p *pod, name string) (map[string][]byte, error) {
	var secret struct{ Data map[string][]byte }
	err := n.call("GET", "/api/v1/namespaces/"+p.Metadata.Namespace+"/secrets/"+name, nil, &secret)
	return secret.Data, err
}

// run starts what doesn't run; once: what has not run yet.
func (r *running) run(once bool) error {
	for _, c := range r.processes {
		if c.script == "" || c.child.Running() {
			continue
		}
		if c.child != nil && c.ended.IsZero() {
			c.ended = time.Now()
		}
		if c.child != nil && (once || time.Since(c.ended) < time.Second) {
			continue
		}
		cmd := exec.Command(c.script, c.Args...)
		cmd.Stdout, cmd.Stderr = &c.log, &c.log
		started, err := child.Start(cmd, syscall.SIGKILL)
		if err != nil {
			return err
		}
		c.child, c.ended, c.starts = started, time.Time{}, c.starts+1
	}
	return nil
}

func (r *running) signal(signal syscall.Signal) {
	for _, c := range r.processes {
		if c.child.Running() {
			_ = c.child.Signal(signal) // fails if it has just ended
		}
	}
}

func (r *running) alive() bool {
	return slices.ContainsFunc(r.processes, func(c *process) bool { return c.child.Running() })
}

// status is what a kubelet says of the pod. once: what has ended has ended.
func (r *running) status(once bool) map[string]any {
	phase, ready, containers := "Running", "True", []any{}
	for _, c := range r.processes {
		state := map[string]any{"running": map[string]any{}}
		if c.child != nil && !c.child.Running() {
			text, _ := c.log.Read()
			state = map[string]any{"terminated": map[string]any{"exitCode": c.child.ExitCode(), "message": text[max(0, len(text)-1000):]}}
			if once {
				phase = map[bool]string{true: "Succeeded", false: "Failed"}[c.child.ExitCode() == 0]
			}
		}
		if !c.ready() {
			ready = "False"
		}
		containers = append(containers, map[string]any{"name": c.Name, "image": c.Image, "imageID": c.Image,
			"ready": c.ready(), "restartCount": max(c.starts-1, 0), "state": state})
	}
	return map[string]any{"phase": phase, "podIP": r.ip, "podIPs": []any{map[string]string{"ip": r.ip}},
		"conditions": []any{map[string]string{"type": "Ready", "status": ready}}, "containerStatuses": containers}
}

var probes = http.Client{Timeout: 5 * time.Second}

// ready asks as the readiness probe does.
func (c *process) ready() bool {
	if c.script == "" {
		return true
	}
	if c.ReadinessProbe == nil || !c.child.Running() {
		return c.child.Running()
	}
	answer, err := probes.Get("http://" + c.address + c.ReadinessProbe.HTTPGet.Path)
	if err != nil {
		return false
	}
	answer.Body.Close()
	return answer.StatusCode == http.StatusOK
}
