package kubernetes

import (
	"fmt"
	"strings"
)

// testChartNames has the API server check the names and labels of unusual releases and tags.
func (c *cluster) testChartNames() {
	long := strings.Repeat("a", 53)
	digest := "sha256:" + strings.Repeat("0", 64)
	values := c.write("names.yaml", everything)
	for _, one := range []struct{ release, tag, keptName string }{
		{long, "1.0.0@" + digest, "service/" + long[:50]},
		{long[:34], digest, "cronjob.batch/" + long[:34] + "-outbox-relay-drop"},
		{long[:49] + ".bcd", "_" + long + long, ""},
		{long[:47] + "-----b", "@" + digest, ""},
		{"1.5", "v1-", "deployment.apps/1.5-outbox-relay"},
		{strings.Repeat("1", 53), "1", ""},
	} {
		out, err := c.try(fmt.Sprintf("helm template %s deploy/helm/outbox-relay --values %s --set-string image.tag=%s 2>/dev/null | "+
			"kubectl apply --server-side --dry-run=server --output=name -f -", one.release, values, one.tag))
		if err != nil || !strings.Contains(out, one.keptName+"\n") {
			c.Errorf("%+v: %v\n%s", one, err, out)
		}
	}
}
