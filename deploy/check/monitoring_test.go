package check

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/grafana/grafana-foundation-sdk/go/dashboard"
	"sigs.k8s.io/yaml"
)

// Metrics that a healthy node does not report. They appear only if the node has a fault, or has no
// shared signing key yet.
var absentWhenHealthy = map[string]bool{
	"chancery_leader_unfit":                    true,
	"chancery_server_certificate_missing_name": true,
	"chancery_service_ahead":                   true,
}

// The alerts and the dashboard use only metrics and labels that a node or a gateway exports. A real
// Prometheus, with this repository's configuration, must find a series for each selector and data for each
// panel.
func TestAlertsAndDashboardUseOnlyExportedMetrics(t *testing.T) {
	cluster := startCluster(t)
	cluster.startGateway()
	cluster.startExporter()
	prometheus := startPrometheus(t, cluster)
	for name, query := range alerts(t) {
		prometheus.findsEachSelector(t, "alert "+name, query)
	}
	for name, query := range panels(t) {
		prometheus.findsEachSelector(t, "panel "+name, query)
		if !prometheus.answers(t, query) {
			t.Errorf("panel %s is empty: %s", name, query)
		}
	}
	for _, metric := range listed(t) {
		// A histogram has no series under its own name, so also try its `_count` series.
		if !absentWhenHealthy[metric] && !prometheus.answers(t, metric) && !prometheus.answers(t, metric+"_count") {
			t.Errorf("docs/reference/metrics.md: no node reports %s", metric)
		}
	}
}

// Adds an OAuth account that nobody has signed in to.
func (c *cluster) addAccount() {
	file := filepath.Join(c.t.TempDir(), "notes.toml")
	write(c.t, file, []byte(`[connection.notes]
provider = "oauth-account"
settings = { authorization-url = "https://notes.test/authorize", token-url = "https://notes.test/token", client-id = "test" }
upstreams = [{ host = "notes.test", header = "Authorization: Bearer {}" }]
`))
	c.run("apply", "--file", file)
}

// Keeps 160 connections open, out of an agent's quota of 256. A node's metrics show a caller only
// if it uses at least half of a quota.
func (c *cluster) useMostOfAQuota() {
	agent := filepath.Join(c.t.TempDir(), "busy")
	c.run("agent", "key", agent)
	c.run("agent", "register", "busy", "--owner", "payments", "--public-key", filepath.Join(agent, "identity.pub"))
	identity, err := tls.LoadX509KeyPair(filepath.Join(agent, "identity.pem"), filepath.Join(agent, "identity.key"))
	if err != nil {
		c.t.Fatal(err)
	}
	root, err := os.ReadFile(filepath.Join(c.profile, "root.pem"))
	if err != nil {
		c.t.Fatal(err)
	}
	settings := &tls.Config{Certificates: []tls.Certificate{identity}, RootCAs: x509.NewCertPool()}
	settings.RootCAs.AppendCertsFromPEM(root)
	for range 160 {
		client := http.Client{Transport: &http.Transport{TLSClientConfig: settings.Clone(), ForceAttemptHTTP2: true}}
		c.t.Cleanup(client.CloseIdleConnections)
		answer, err := client.PostForm("https://127.0.0.1:7411/oauth/token", url.Values{"grant_type": {"client_credentials"}})
		if err != nil {
			c.t.Fatal(err)
		}
		_ = answer.Body.Close()
	}
}

// Starts an exporter with the chart's arguments.
func (c *cluster) startExporter() {
	pod := podOf(c.t, chartWithGateways(c.t, "export.stdout=true"), "StatefulSet chancery-export")
	here := strings.NewReplacer("/etc/chancery/profile", c.profile, "/var/lib", c.t.TempDir(),
		"chancery.chancery.svc", "127.0.0.1", "0.0.0.0", "127.0.0.1")
	exporter := exec.Command(c.chancery)
	for _, argument := range pod.Spec.Containers[0].Args {
		exporter.Args = append(exporter.Args, here.Replace(argument))
	}
	exporter.Stderr = os.Stderr
	if err := exporter.Start(); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() {
		_ = exporter.Process.Kill()
		_ = exporter.Wait()
	})
}

// The metrics in the tables of docs/reference/metrics.md.
func listed(t *testing.T) []string {
	t.Helper()
	text, err := os.ReadFile("../../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	var metrics []string
	for _, row := range regexp.MustCompile("(?m)^\\| `(chancery_\\w+)").FindAllSubmatch(text, -1) {
		metrics = append(metrics, string(row[1]))
	}
	if len(metrics) == 0 {
		t.Fatal("docs/reference/metrics.md lists no metrics")
	}
	return metrics
}

func alerts(t *testing.T) map[string]string {
	t.Helper()
	text, err := os.ReadFile("../monitoring/alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var file struct {
		Groups []struct {
			Rules []struct {
				Alert, Expr string
				Annotations map[string]string
			}
		}
	}
	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}
	queries := map[string]string{}
	for _, group := range file.Groups {
		for _, rule := range group.Rules {
			queries[rule.Alert] = rule.Expr
			if rule.Annotations["action"] == "" {
				t.Errorf("%s does not say what to do", rule.Alert)
			}
		}
	}
	return queries
}

func panels(t *testing.T) map[string]string {
	t.Helper()
	text, err := os.ReadFile("../monitoring/dashboard.json")
	if err != nil {
		t.Fatal(err)
	}
	// Parse the dashboard with Grafana's own types, which reject unknown fields.
	var board dashboard.Dashboard
	// On success, UnmarshalJSONStrict returns a non-nil error with an empty message.
	if err := board.UnmarshalJSONStrict(text); err != nil && err.Error() != "" {
		t.Fatalf("Grafana would not understand the dashboard: %v", err)
	}
	var plain struct {
		Panels []struct {
			Title   string
			Targets []struct{ RefID, Expr string }
		}
	}
	if err := json.Unmarshal(text, &plain); err != nil {
		t.Fatal(err)
	}
	variables := strings.NewReplacer("$job", "chancery", "$__rate_interval", "2m")
	queries := map[string]string{}
	for _, panel := range plain.Panels {
		for _, target := range panel.Targets {
			queries[panel.Title+" "+target.RefID] = variables.Replace(target.Expr)
		}
	}
	return queries
}

// A Prometheus that scrapes the cluster as deploy/monitoring/prometheus.yaml says.
type prometheus struct{ address string }

func startPrometheus(t *testing.T, cluster *cluster) *prometheus {
	t.Helper()
	binary := os.Getenv("PROMETHEUS_BIN")
	if binary == "" {
		t.Skip("PROMETHEUS_BIN names no Prometheus")
	}
	directory := t.TempDir()
	keys := filepath.Join(directory, "chancery")
	cluster.run("service", "key", keys)
	cluster.run("service", "add", "prometheus", "--audience", "https://prometheus.example.org",
		"--public-key", filepath.Join(keys, "identity.pub"))
	root, err := os.ReadFile(filepath.Join(cluster.profile, "root.pem"))
	if err != nil {
		t.Fatal(err)
	}
	write(t, filepath.Join(keys, "root.pem"), root)

	text, err := os.ReadFile("../monitoring/prometheus.yaml")
	if err != nil {
		t.Fatal(err)
	}
	here := regexp.MustCompile(`targets: .node.*`).ReplaceAllString(string(text),
		"targets: [127.0.0.1:7411, 127.0.0.1:7421, 127.0.0.1:7431]")
	here = regexp.MustCompile(`targets: .gateway.*`).ReplaceAllString(here, "targets: [127.0.0.1:7444]")
	here = regexp.MustCompile(`targets: .export.*`).ReplaceAllString(here, "targets: [127.0.0.1:7445]")
	here = regexp.MustCompile(`dns_sd_configs:\n.*`).ReplaceAllString(here, "static_configs: []")
	here = strings.ReplaceAll(here, "/etc/prometheus/chancery", keys)
	configuration := filepath.Join(directory, "prometheus.yaml")
	write(t, configuration, []byte(here+"\nglobal: { scrape_interval: 1s }\n"))
	rules, err := os.ReadFile("../monitoring/alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	write(t, filepath.Join(directory, "alerts.yaml"), rules)

	server := exec.Command(binary, "--config.file="+configuration, "--storage.tsdb.path="+filepath.Join(directory, "data"),
		"--web.listen-address=127.0.0.1:9090", "--log.level=warn")
	server.Stderr = os.Stderr
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = server.Process.Kill()
		_ = server.Wait()
	})
	p := &prometheus{address: "http://127.0.0.1:9090"}
	p.waitFor(t, `count(chancery_ready) == 3`)
	p.waitFor(t, `chancery_gateway_ready == 1`)
	p.waitFor(t, `chancery_export_lag_seconds`)
	cluster.callsOfEveryKind()
	cluster.addAccount()
	p.waitFor(t, `chancery_gateway_account_sign_in_needed == 1`)
	p.waitFor(t, `chancery_budget_limit`)
	// `rate` has a result only after two scrapes with mints between them.
	p.waitFor(t, `sum(rate(chancery_mints_total[2m])) and sum(rate(chancery_mint_refusals_total[2m]))`)
	p.waitFor(t, `chancery_issuing_ca_remaining_seconds`)
	cluster.useMostOfAQuota()
	p.waitFor(t, `chancery_quota_used_ratio`)
	return p
}

func write(t *testing.T, path string, text []byte) {
	t.Helper()
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

func (p *prometheus) waitFor(t *testing.T, query string) {
	t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !p.answers(t, query); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("not within two minutes: %s", query)
		}
	}
}

var selector = regexp.MustCompile(`\b(?:up|chancery_\w+)\b(?:\{[^}]*\})?`)

func (p *prometheus) findsEachSelector(t *testing.T, where, query string) {
	t.Helper()
	for _, found := range selector.FindAllString(query, -1) {
		if !absentWhenHealthy[found] && !p.answers(t, found) {
			t.Errorf("%s: no node reports %s", where, found)
		}
	}
}

// Whether the query has a result. A server that does not answer yet has none.
func (p *prometheus) answers(t *testing.T, query string) bool {
	t.Helper()
	answer, err := http.Get(p.address + "/api/v1/query?query=" + url.QueryEscape(query))
	if err != nil || answer.StatusCode == http.StatusServiceUnavailable {
		return false
	}
	defer answer.Body.Close()
	var said struct {
		Error string
		Data  struct{ Result []json.RawMessage }
	}
	if err := json.NewDecoder(answer.Body).Decode(&said); err != nil || said.Error != "" {
		t.Fatalf("%s: %v %s", query, err, said.Error)
	}
	return len(said.Data.Result) > 0
}
