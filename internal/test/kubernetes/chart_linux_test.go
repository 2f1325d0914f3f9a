package kubernetes

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"outbox-relay/internal/test/testenv/machine"
)

// everything turns all on.
const everything = `
replicas: 3
imagePullSecrets: [{name: registry}]
config: {STREAM: ORDERS, MAX_INFLIGHT_BYTES: 134217728, STREAM_CREATE: false, CONFIRM_DELAY: 3m}
secrets:
  NATS_CREDS: {secret: nats, key: relay.creds}
  NATS_CA: {secret: nats, key: ca.crt}
  HTTP_TOKEN: {secret: outbox-relay, key: http-token}
files: {postgres-ca.crt: {secret: db-ca, key: ca.crt}}
migrate: {enabled: true, grantWriter: shop, subscribersReady: true, podLabels: {mesh: none}, podAnnotations: {c: d}}
extraEnv: [{name: OTEL_EXPORTER_OTLP_ENDPOINT, value: "http://collector:4318"}]
extraVolumes: [{name: extra, emptyDir: {}}]
extraVolumeMounts: [{name: extra, mountPath: /extra}]
serviceAccountName: shop
networkPolicy: {enabled: true, from: [{namespaceSelector: {}}], egress: [{ports: [{port: 5432}]}]}
podAnnotations: {a: b}
podLabels: {team: shop}
nodeSelector: {disk: ssd}
tolerations: [{key: db, operator: Exists}]
affinity:
  nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: Exists}]}]}}
  podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: {matchLabels: {team: shop}}}]}
priorityClassName: high
serviceMonitor: {enabled: true, labels: {release: prometheus}}
prometheusRule: {enabled: true, labels: {release: prometheus}, docsURL: "https://example.com/relay/"}
dashboard: {enabled: true}
`

// testChart has the API server check what the chart makes of all values.
func (c *cluster) testChart() {
	c.monitoringKinds()
	c.testChartNames()
	for values, want := range map[string]string{
		"":            "Deployment PodDisruptionBudget Service",
		"replicas: 1": "Deployment Service", // a budget would keep nothing up
		everything:    "ConfigMap CronJob Deployment Job NetworkPolicy PodDisruptionBudget PrometheusRule Service ServiceMonitor",
	} {
		objects := c.render(values)
		if kinds := strings.Join(slices.Sorted(maps.Keys(objects)), " "); kinds != want {
			c.Errorf("%s, want %s, with these values:\n%s", kinds, want, values)
		}
		if values == everything {
			c.requireCoherent(objects)
			c.requireJobsPlacedLikeRelay(objects)
		}
	}
	for name, values := range map[string]string{
		"an unknown value":        "replica: 2",
		"a secret in plain":       "config: {NATS_PASSWORD: hunter2}",
		"a variable's whole name": "config: {outbox_stream: X}",
		"no database":             "secrets: {POSTGRES_URL: null}",
		"a secret without a key":  "secrets: {NATS_TOKEN: {secret: nats}}",
		"a variable in extraEnv":  "extraEnv: [{name: OUTBOX_STREAM, value: X}]",
	} {
		if out, err := c.try("helm template shop deploy/helm/outbox-relay --values " + c.write("refused.yaml", values)); err == nil || !strings.Contains(out, "schema") {
			c.Errorf("%s: %v\n%s", name, err, out)
		}
	}
}

// requireCoherent checks what no API server does: that objects name what is there.
func (c *cluster) requireCoherent(kinds map[string]object) {
	c.Helper()
	pods := kinds["Deployment"].at("spec", "template", "metadata", "labels").(map[string]any)
	for kind, labels := range map[string]any{
		"NetworkPolicy":       kinds["NetworkPolicy"].at("spec", "podSelector", "matchLabels"),
		"PodDisruptionBudget": kinds["PodDisruptionBudget"].at("spec", "selector", "matchLabels"),
		"Service":             kinds["Service"].at("spec", "selector"),
	} {
		for name, value := range labels.(map[string]any) {
			if pods[name] != value {
				c.Errorf("%s selects %s=%s, the pods have %s", kind, name, value, pods[name])
			}
		}
	}
	port := kinds["ServiceMonitor"].at("spec", "endpoints").([]any)[0].(map[string]any)["port"]
	if named := kinds["Service"].at("spec", "ports").([]any)[0].(map[string]any)["name"]; port != named {
		c.Errorf("the ServiceMonitor scrapes the port %s, the Service has %s", port, named)
	}
	if dashboard := kinds["ConfigMap"].at("data", "outbox-relay.json").(string); !json.Valid([]byte(dashboard)) {
		c.Error("the dashboard is no JSON")
	}
	rules, err := json.Marshal(kinds["PrometheusRule"])
	c.must(err)
	links := strings.Count(string(rules), `"runbook_url":"https://example.com/relay/incidents.md#`)
	if alerts := strings.Count(string(rules), `"alert":`); alerts == 0 || links != alerts {
		c.Errorf("%d of %d alerts link to their runbook", links, alerts)
	}
}

// requireJobsPlacedLikeRelay checks that the jobs' pods can run on the relay's nodes, and have labels and annotations of their own.
func (c *cluster) requireJobsPlacedLikeRelay(kinds map[string]object) {
	c.Helper()
	relay := object(kinds["Deployment"].at("spec", "template").(map[string]any))
	for _, template := range []any{kinds["Job"].at("spec", "template"), kinds["CronJob"].at("spec", "jobTemplate", "spec", "template")} {
		job := object(template.(map[string]any))
		for path, want := range map[string]any{
			"spec.nodeSelector":      relay.at("spec", "nodeSelector"),
			"spec.tolerations":       relay.at("spec", "tolerations"),
			"spec.priorityClassName": "high",
			"spec.affinity":          map[string]any{"nodeAffinity": relay.at("spec", "affinity", "nodeAffinity")},
			"metadata.annotations":   map[string]any{"c": "d"},
			"metadata.labels.mesh":   "none",
			"metadata.labels.team":   nil,
		} {
			if got := job.at(strings.Split(path, ".")...); !reflect.DeepEqual(got, want) {
				c.Errorf("a job's pod has %v at %s, want %v", got, path, want)
			}
		}
		for _, want := range []string{"disk:ssd", "key:db", "OTEL_EXPORTER_OTLP_ENDPOINT"} {
			if !strings.Contains(fmt.Sprint(job), want) {
				c.Errorf("a job's pod lacks %s", want)
			}
		}
	}
}

// object is one of Kubernetes, as JSON.
type object map[string]any

// at returns the value at that path, nil if there is none.
func (o object) at(path ...string) any {
	var value any = map[string]any(o)
	for _, name := range path {
		value = value.(map[string]any)[name]
	}
	return value
}

// render returns the chart's objects with these values, as the API server would have them, by kind.
func (c *cluster) render(values string) map[string]object {
	c.Helper()
	with := " deploy/helm/outbox-relay --values " + c.write("rendered.yaml", values)
	c.sh("helm lint" + with)
	var list struct{ Items []object }
	out := c.sh("helm template shop" + with + " 2>/dev/null | kubectl apply --server-side --dry-run=server --validate=strict --output=json -f -")
	c.must(json.Unmarshal([]byte(out), &list))
	kinds := map[string]object{}
	for _, o := range list.Items {
		kinds[fmt.Sprint(o["kind"])] = o
	}
	return kinds
}

// monitoringKinds installs the kinds of the Prometheus operator.
func (c *cluster) monitoringKinds() {
	c.Helper()
	source, err := machine.RunGo(c.Context(), c.dir, nil, "mod", "download", "-json", "github.com/prometheus-operator/prometheus-operator@v0.94.0")
	c.must(err)
	var module struct{ Dir string }
	c.must(json.Unmarshal([]byte(source), &module))
	for _, kind := range []string{"servicemonitors", "prometheusrules"} {
		c.sh("kubectl apply --server-side -f " + module.Dir + "/example/prometheus-operator-crd/monitoring.coreos.com_" + kind + ".yaml")
	}
}
