package monitoring

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

const rules = "../../../deploy/prometheus/"

// The rules' own tests say which alerts fire when.
func TestAlerts(t *testing.T) {
	testenv.Full(t)
	for _, args := range [][]string{{"check", "rules", "alerts.yml", "standby.yml"}, {"test", "rules", "alerts_test.yml"}} {
		cmd := exec.Command(testenv.Program(t, "promtool"), args...)
		cmd.Dir = rules
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %v: %v\n%s", args, err, out)
		}
	}
}

func TestPrometheusAcceptsTheManualsConfiguration(t *testing.T) {
	testenv.Full(t)
	folder := t.TempDir()
	config := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindStringSubmatch(read(t, "../../../docs/monitoring.md"))[1]
	err := errors.Join(os.CopyFS(folder, os.DirFS(rules)), os.WriteFile(filepath.Join(folder, "prometheus.yml"), []byte(config), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), testenv.Program(t, "promtool"), "check", "config", "prometheus.yml")
	cmd.Dir = folder
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "2 rule files found") {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}

// Each alert is tested, and leads to what an operator does about it.
func TestAlertsHaveARunbook(t *testing.T) {
	alerts := regexp.MustCompile(`(?s)- alert: (\w+).*?runbook_url: (\S+)`).FindAllStringSubmatch(read(t, rules+"alerts.yml")+read(t, rules+"standby.yml"), -1)
	if len(alerts) != 32 {
		t.Errorf("%d alerts have a runbook, want 32", len(alerts))
	}
	tested, runbook := read(t, rules+"alerts_test.yml"), read(t, "../../../docs/incidents.md")
	for _, match := range alerts {
		name := match[1]
		if want := "docs/incidents.md#" + strings.ToLower(name); match[2] != want {
			t.Errorf("%s leads to %s, want %s", name, match[2], want)
		}
		if !strings.Contains(runbook, "\n### "+name+"\n") {
			t.Errorf("docs/incidents.md has no heading for %s", name)
		}
		if !strings.Contains(tested, `alertname="`+name+`"`) {
			t.Errorf("no test has %s fire", name)
		}
	}
}

// Each kind that blocks, loses or delays events has exactly one alert, for as long as it lasts.
func TestEveryGraveProblemHasAnAlert(t *testing.T) {
	testenv.Full(t)
	cases := "evaluation_interval: 2m\ntests:\n- interval: 30s\n  input_series:\n"
	var firing []string
	for _, k := range problem.Kinds {
		cases += fmt.Sprintf("  - {series: 'outbox_relay_problems{instance=%q, kind=%[1]q, effect=%q}', values: '1x360 0x30'}\n", k.Name, k.Effect)
		if k.Effect != problem.Notice || k == problem.StreamFilling || k == problem.ReplicaOffline || k == problem.RestoreUnchecked {
			firing = append(firing, fmt.Sprintf("{labels: '{instance=%q}', value: 1}", k.Name))
		}
	}
	cases += "  promql_expr_test:\n"
	for at, samples := range map[string][]string{"10m": firing, "3h": firing, "3h6m": nil} {
		cases += fmt.Sprintf(`  - {eval_time: %s, expr: 'count by (instance) (ALERTS{alertstate="firing", instance!=""})', exp_samples: [%s]}`+"\n",
			at, strings.Join(samples, ", "))
	}
	testRules(t, cases)
}

// testRules runs tests in the format of promtool on alerts.yml and standby.yml.
func testRules(t *testing.T, cases string) {
	t.Helper()
	folder, err := filepath.Abs(rules)
	cases = fmt.Sprintf("rule_files: [%q, %q]\n%s", folder+"/alerts.yml", folder+"/standby.yml", cases)
	file := filepath.Join(t.TempDir(), "cases.yml")
	if err := errors.Join(err, os.WriteFile(file, []byte(cases), 0o600)); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(testenv.Program(t, "promtool"), "test", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
