package check

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	core "k8s.io/api/core/v1"
)

func chartWithGateways(t *testing.T, values ...string) map[string]any {
	t.Helper()
	return objects(t, "helm", "template", "chancery", "../helm/chancery", "--kube-version", "1.30.0",
		"--namespace", "chancery", "--set", strings.Join(append(values, "gateway.enabled=true"), ","))
}

func TestChartValuesAreAppliedToTheGatewayObjects(t *testing.T) {
	made := chartWithGateways(t, "gateway.replicas=0,gateway.drainSeconds=300,gateway.service.type=LoadBalancer",
		"gateway.args={--allow-network=10.20.0.0/16},gateway.egressPorts={3128},gateway.upstreamCaConfigMap=roots",
		"gateway.env[0].name=HTTPS_PROXY,gateway.secret=profile-2,gateway.sealingKeysSecret=keys-2")
	contains(t, made, "replicas: 0", "--drain-timeout=300s", "type: LoadBalancer", "--allow-network=10.20.0.0/16",
		"port: 3128", "name: roots", "--upstream-ca=", "name: HTTPS_PROXY", "secretName: profile-2", "secretName: keys-2")
	pod := podOf(t, made, "Deployment chancery-gateway")
	needed := pod.Spec.Containers[0].Lifecycle.PreStop.Sleep.Seconds + 300
	if grace := *pod.Spec.TerminationGracePeriodSeconds; grace <= needed {
		t.Errorf("the pod is killed after %d s, but drains until %d s", grace, needed)
	}
	isRestricted(t, "the gateway", pod)
}

func TestAShortDrainLeavesTimeForAnOAuthRefresh(t *testing.T) {
	contains(t, chartWithGateways(t, "gateway.drainSeconds=5"), "terminationGracePeriodSeconds: 185")
}

func TestGatewayGracePeriodCoversATenMinuteResponse(t *testing.T) {
	const drain, lastReports = 660, 15
	contains(t, chartWithGateways(t), fmt.Sprintf("--drain-timeout=%ds", drain))
	unit, err := os.ReadFile("../systemd/chancery-gateway.service")
	if err != nil {
		t.Fatal(err)
	}
	_, value, _ := strings.Cut(string(unit), "\nTimeoutStopSec=")
	var timeout int
	if _, err := fmt.Sscan(value, &timeout); err != nil || timeout < drain+lastReports {
		t.Errorf("systemd kills the gateway after %d s (%v)", timeout, err)
	}
}

// Starts a registered gateway with the arguments and the volumes of the chart's pod, and waits for its probes.
func (c *cluster) startGateway() {
	t := c.t
	directory := filepath.Join(t.TempDir(), "gateway")
	said := c.run("gateway", "init", directory)
	said += c.run("gateway", "add", "chart", "--public-key", filepath.Join(directory, "identity.pub"),
		"--address", "127.0.0.1:17443")
	pod := podOf(t, chartWithGateways(t), "Deployment chancery-gateway")
	container, root := pod.Spec.Containers[0], t.TempDir()
	secrets := map[string]string{
		"chancery-gateway":      directory,
		"chancery-gateway-keys": filepath.Join(directory, "sealing-keys"),
	}
	for _, mount := range container.VolumeMounts {
		for _, volume := range pod.Spec.Volumes {
			if volume.Name == mount.Name && volume.Secret != nil {
				mountSecret(t, secrets[volume.Secret.SecretName], root+mount.MountPath, *volume.Secret.DefaultMode)
			}
		}
	}
	// The gateway of `chancery dev` has port 7443.
	here := strings.NewReplacer("/etc/", root+"/etc/", "chancery.chancery.svc", "127.0.0.1",
		"0.0.0.0:7443", "127.0.0.1:17443", "0.0.0.0", "127.0.0.1")
	gateway := exec.Command(c.chancery)
	for _, argument := range container.Args {
		gateway.Args = append(gateway.Args, here.Replace(argument))
	}
	gateway.Env = []string{"KUBERNETES_SERVICE_HOST=127.0.0.1"}
	gateway.Stderr = os.Stderr
	if err := gateway.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = gateway.Process.Signal(syscall.SIGTERM)
		if err := gateway.Wait(); err != nil {
			t.Errorf("the gateway did not exit cleanly: %v", err)
		}
	})
	for _, probe := range []*core.Probe{container.LivenessProbe, container.ReadinessProbe} {
		for deadline := time.Now().Add(time.Minute); !passes(container, probe); time.Sleep(100 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("the gateway does not pass %s\n%s", probe.HTTPGet.Path, said)
			}
		}
	}
}

func passes(container core.Container, probe *core.Probe) bool {
	for _, port := range container.Ports {
		if port.Name != probe.HTTPGet.Port.StrVal {
			continue
		}
		if answer, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d%s", port.ContainerPort, probe.HTTPGet.Path)); err == nil {
			_ = answer.Body.Close()
			return answer.StatusCode == http.StatusOK
		}
	}
	return false
}

// Lays out the regular files of a directory as the kubelet mounts a Secret: each is a link through `..data`.
func mountSecret(t *testing.T, source, target string, mode int32) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const version = "..2026_01_01_00_00_00.1"
	must(os.MkdirAll(filepath.Join(target, version), 0o755))
	must(os.Symlink(version, filepath.Join(target, "..data")))
	entries, err := os.ReadDir(source)
	must(err)
	for _, entry := range entries {
		if !entry.Type().IsRegular() {
			continue
		}
		text, err := os.ReadFile(filepath.Join(source, entry.Name()))
		must(err)
		file := filepath.Join(target, version, entry.Name())
		write(t, file, text)
		must(os.Chmod(file, os.FileMode(mode)))
		must(os.Symlink(filepath.Join("..data", entry.Name()), filepath.Join(target, entry.Name())))
	}
}
