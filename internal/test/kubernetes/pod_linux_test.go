package kubernetes

import (
	"fmt"
	"slices"
)

// These are what the node reads of the API's objects.
type (
	pod struct {
		Metadata struct{ Name, Namespace, UID, DeletionTimestamp string }
		Spec     struct {
			NodeName, RestartPolicy                          string
			AutomountServiceAccountToken, EnableServiceLinks *bool
			InitContainers, Containers                       []container
			Volumes                                          []volume
		}
	}
	container struct {
		Name, Image                                 string
		Args                                        []string
		Env                                         []struct{ Name, Value string }
		Ports                                       []port
		VolumeMounts                                []struct{ Name, MountPath string }
		StartupProbe, LivenessProbe, ReadinessProbe *probe
		Resources                                   struct{ Limits struct{ Memory string } }
		SecurityContext                             struct{ ReadOnlyRootFilesystem bool }
	}
	port   struct{ Name string }
	probe  struct{ HTTPGet struct{ Path, Port string } }
	volume struct {
		Name      string
		Secret    struct{ SecretName string }
		Projected struct {
			Sources []struct {
				Secret struct {
					Name  string
					Items []struct{ Key, Path string }
				}
			}
		}
	}
)

// path is that of the pod, or of a part of it, at the API server.
func (p *pod) path(part string) string {
	return "/api/v1/namespaces/" + p.Metadata.Namespace + "/pods/" + p.Metadata.Name + part
}

func (p *pod) containers() []container {
	return slices.Concat(p.Spec.InitContainers, p.Spec.Containers)
}

// flaw returns what no API server refuses, and no pod of the relay should have; empty: none.
func (p *pod) flaw() string {
	if token := p.Spec.AutomountServiceAccountToken; token == nil || *token {
		return "it gets a token for the Kubernetes API"
	}
	if links := p.Spec.EnableServiceLinks; links == nil || *links {
		return "it gets variables of Services, which can begin with OUTBOX_"
	}
	for _, c := range p.containers() {
		if flaw := c.flaw(); flaw != "" {
			return c.Name + " " + flaw
		}
	}
	return ""
}

func (c *container) flaw() string {
	if !c.SecurityContext.ReadOnlyRootFilesystem {
		return "can write its root file system"
	}
	soft, hard := 0, 0
	for _, v := range c.Env {
		if v.Name == "GOMEMLIMIT" {
			_, _ = fmt.Sscanf(v.Value, "%dMiB", &soft)
		}
	}
	if _, err := fmt.Sscanf(c.Resources.Limits.Memory, "%dMi", &hard); err != nil || soft >= hard {
		return "has no memory limit, or GOMEMLIMIT is not below it"
	}
	for _, probe := range []*probe{c.StartupProbe, c.LivenessProbe, c.ReadinessProbe} {
		if probe != nil && !slices.Contains(c.Ports, port{probe.HTTPGet.Port}) {
			return "is probed at " + probe.HTTPGet.Port + ", which is no port of it"
		}
	}
	return ""
}
