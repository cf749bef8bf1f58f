package check

import (
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	policy "k8s.io/api/policy/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/yaml"
)

const poolValues = "admit.enabled=true,pool.enabled=true,pool.networks={10.244.0.0/16}"

func chartArguments(values ...string) []string {
	return []string{"template", "chancery", "../helm/chancery", "--kube-version", "1.30.0", "--namespace", "chancery",
		"--set", strings.Join(values, ",")}
}

func chartWithPool(t *testing.T, values ...string) map[string]any {
	t.Helper()
	return objects(t, "helm", chartArguments(append([]string{poolValues}, values...)...)...)
}

func decoded[Object any](t *testing.T, made map[string]any, name string) (object Object) {
	t.Helper()
	text, err := yaml.Marshal(made[name])
	if err != nil || made[name] == nil || yaml.Unmarshal(text, &object) != nil {
		t.Fatalf("the chart makes no valid %s", name)
	}
	return object
}

// Returns the name of the Job that creates the pool, or "" if there is none.
func poolJob(made map[string]any) string {
	for name := range made {
		if strings.HasPrefix(name, "Job chancery-pool-setup-") {
			return name
		}
	}
	return ""
}

func TestPoolPodsMatchTheClientServiceAndNetworkPoliciesButNotVoterSelectors(t *testing.T) {
	made := chartWithPool(t, "gateway.enabled=true")
	nodes := decoded[apps.StatefulSet](t, made, "StatefulSet chancery").Spec
	network := decoded[networking.NetworkPolicy](t, made, "NetworkPolicy chancery").Spec
	gateways := decoded[networking.NetworkPolicy](t, made, "NetworkPolicy chancery-gateway").Spec
	service := func(name string) *meta.LabelSelector {
		return &meta.LabelSelector{MatchLabels: decoded[core.Service](t, made, "Service "+name).Spec.Selector}
	}
	antiAffinity := nodes.Template.Spec.Affinity.PodAntiAffinity.PreferredDuringSchedulingIgnoredDuringExecution[0]
	for _, each := range []struct {
		name            string
		selector        *meta.LabelSelector
		selectsReplicas bool
	}{
		{"the clients' Service", service("chancery"), true},
		{"the network policy", &network.PodSelector, true},
		{"the peers' ingress", network.Ingress[1].From[0].PodSelector, true},
		{"the peers' egress", network.Egress[0].To[0].PodSelector, true},
		{"the gateways' egress", gateways.Egress[0].To[0].PodSelector, true},
		{"the headless Service", service("chancery-nodes"), false},
		{"the StatefulSet", nodes.Selector, false},
		{"the disruption budget", decoded[policy.PodDisruptionBudget](t, made, "PodDisruptionBudget chancery").Spec.Selector, false},
		{"the anti-affinity", antiAffinity.PodAffinityTerm.LabelSelector, false},
	} {
		selector, err := meta.LabelSelectorAsSelector(each.selector)
		if err != nil {
			t.Fatal(err)
		}
		for owner, wanted := range map[string]bool{"StatefulSet chancery": true, "Deployment chancery-pool": each.selectsReplicas,
			"Deployment chancery-admit": false, "Deployment chancery-gateway": false, poolJob(made): false} {
			if selector.Matches(labels.Set(podOf(t, made, owner).Labels)) != wanted {
				t.Errorf("whether %s selects the pods of %s should be %t", each.name, owner, wanted)
			}
		}
	}
}

// An upgrade must not change the selectors. Kubernetes refuses to change a StatefulSet's selector,
// and a Service whose new selector matched no running pod would cause an outage.
func TestUpgradesKeepTheRunningNodesSelected(t *testing.T) {
	released := map[string]string{"app.kubernetes.io/name": "chancery"}
	without, with := objects(t, "helm", chartArguments("pool=null")...), chartWithPool(t)
	for _, selector := range []map[string]string{
		decoded[core.Service](t, without, "Service chancery").Spec.Selector,
		decoded[apps.StatefulSet](t, without, "StatefulSet chancery").Spec.Selector.MatchLabels,
		decoded[apps.StatefulSet](t, with, "StatefulSet chancery").Spec.Selector.MatchLabels,
	} {
		if !reflect.DeepEqual(selector, released) {
			t.Errorf("the selector %v is not that of release 0.11.0", selector)
		}
	}
	clients := labels.SelectorFromSet(decoded[core.Service](t, with, "Service chancery").Spec.Selector)
	if !clients.Matches(labels.Set(podOf(t, without, "StatefulSet chancery").Labels)) {
		t.Error("enabling the pool takes the running nodes out of the Service")
	}
}

func TestChartValuesAreAppliedToThePoolObjects(t *testing.T) {
	made := chartWithPool(t, "pool.networks={10.1.0.0/16,fd00::/64},pool.minReplicas=2,pool.maxReplicas=20",
		"pool.targetCpuPercent=70,pool.removeAfter=1m,pool.resources.requests.cpu=2,admit.names=identity.example")
	contains(t, made, "--network=10.1.0.0/16", "--network=fd00::/64", "minReplicas: 2", "maxReplicas: 20", "--max-size=60",
		"averageUtilization: 70", "--remove-after=1m", "--san=identity.example", "cpu: 2")
	isRestricted(t, "a replica", podOf(t, made, "Deployment chancery-pool"))
	isRestricted(t, "the pool's Job", podOf(t, made, poolJob(made)))
	if poolJob(made) == poolJob(chartWithPool(t)) {
		t.Error("changed values must create a new Job")
	}
	contains(t, chartWithPool(t, "pool.maxReplicas=64"), "--max-size=128")
}

// `helm upgrade --reuse-values` from a chart version without pools leaves every pool value unset,
// so the templates must supply the same defaults as values.yaml.
func TestThePoolHasItsDefaultsWithReusedValues(t *testing.T) {
	reused := chartWithPool(t, "pool.minReplicas=null,pool.maxReplicas=null,pool.removeAfter=null,pool.autoscaler=null",
		"pool.targetCpuPercent=null,pool.resources=null")
	if !reflect.DeepEqual(reused, chartWithPool(t)) {
		t.Error("the templates' defaults differ from values.yaml")
	}
}

func TestTheChartLeavesThePoolsSizeToAnAutoscaler(t *testing.T) {
	for value, wanted := range map[string]bool{"true": true, "false": false} {
		made := chartWithPool(t, "pool.autoscaler="+value)
		if _, has := made["HorizontalPodAutoscaler chancery-pool"]; has != wanted {
			t.Errorf("pool.autoscaler=%s is ignored", value)
		}
		if decoded[apps.Deployment](t, made, "Deployment chancery-pool").Spec.Replicas != nil {
			t.Errorf("with pool.autoscaler=%s, an upgrade resets the number of replicas", value)
		}
	}
}

func TestNodesLimitTheAgeOfConnectionsOnlyWithAPool(t *testing.T) {
	settings := func(made map[string]any) string {
		return decoded[core.ConfigMap](t, made, "ConfigMap chancery").Data["node.toml"]
	}
	const key = "connection_max_age_seconds"
	if text := settings(chartWithPool(t, "pool.enabled=false")); strings.Contains(text, key) {
		t.Errorf("without a pool: %s", text)
	}
	if text := settings(chartWithPool(t, "settings=[records]")); !strings.HasSuffix(text, key+" = 300\n[records]") {
		t.Errorf("the key must precede every section: %s", text)
	}
	if text := settings(chartWithPool(t, "settings="+key+" = 60")); strings.Count(text, key) != 1 {
		t.Errorf("TOML forbids a repeated key: %s", text)
	}
}

func TestNoPoolJobIsCreatedWhenAdmitIsDisabled(t *testing.T) {
	if job := poolJob(chartWithPool(t, "admit.enabled=false")); job != "" {
		t.Errorf("the chart makes %s", job)
	}
}

func TestInvalidPoolValuesAreRefused(t *testing.T) {
	chartWithPool(t)
	for value, message := range map[string]string{
		"pool.networks=null":  "set pool.networks",
		"pool.maxReplicas=65": "pool.maxReplicas must be",
		"pool.minReplicas=11": "pool.maxReplicas must be",
	} {
		helm := exec.Command(filepath.Join(os.Getenv("DEPLOY_TOOLS"), "helm"), chartArguments("admit.enabled=true,pool.enabled=true", value)...)
		if printed, err := helm.CombinedOutput(); err == nil || !strings.Contains(string(printed), message) {
			t.Errorf("%s: %v: %.200s", value, err, printed)
		}
	}
}
