//go:build postgres

package packaging

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

const (
	root  = "../../.."
	token = "the-token"
	// drainTimeout is how long a stopping server waits for requests in flight, after its drain delay.
	drainTimeout = 25 * time.Second
)

func TestMain(m *testing.M) { servers.Main(m) }

func TestOnPostgres(t *testing.T) {
	program := process.Build(t)
	t.Run("compose", func(t *testing.T) { testCompose(t, program) })
	t.Run("helm", func(t *testing.T) { testHelm(t, program) })
	t.Run("helm with a bucket", func(t *testing.T) { testHelmWithBucket(t, program) })
}

// container is the program with what a container gives it. Mounted files are in a folder that stands for its root.
type container struct {
	program, dir string
	args, env    []string
}

func (c *container) mount(t *testing.T, path, content string) {
	check(t, os.MkdirAll(filepath.Dir(c.dir+path), 0o700))
	check(t, os.WriteFile(c.dir+path, []byte(content), 0o600))
}

// server returns the container's command, on a free loopback port and without a drain delay.
func (c *container) server(t *testing.T) *exec.Cmd {
	return c.command(t, "--listen=127.0.0.1:0", "--drain-delay=0s")
}

// command returns the container's command with further arguments.
func (c *container) command(t *testing.T, args ...string) *exec.Cmd {
	paths := strings.NewReplacer("=/etc/", "="+c.dir+"/etc/", "=/var/", "="+c.dir+"/var/")
	relocate := func(list []string) []string {
		list = slices.Clone(list)
		for i := range list {
			list[i] = paths.Replace(list[i])
		}
		return list
	}
	cmd := exec.CommandContext(t.Context(), c.program, append(relocate(c.args), args...)...)
	cmd.Dir, cmd.Env = c.dir, append(relocate(c.env), "AWS_EC2_METADATA_DISABLED=true")
	return cmd
}

func (c *container) client(t *testing.T, url string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), c.program, args...)
	cmd.Env = []string{"SPILLWAY_ENDPOINT=" + url, "SPILLWAY_TOKEN=" + token}
	return cmd
}

// shareMessages checks that both servers require the token, and that a message sent to the first arrives at the second.
// The message is too large for a payload record.
func shareMessages(t *testing.T, first, second *container, topic string) {
	serving(t, first.server(t), func(one, _ string) {
		serving(t, second.server(t), func(two, _ string) {
			for _, url := range []string{one, two} {
				anonymous := first.client(t, url, "topic", "list")
				anonymous.Env = anonymous.Env[:1]
				if out, err := anonymous.CombinedOutput(); err == nil {
					t.Errorf("a request without the token succeeded: %s", out)
				}
			}
			args := []string{"produce", topic, "--body", strings.Repeat("x", 20_000) + "end"}
			if topic != declaredTopic {
				args = append(args, "--create")
			}
			prints(t, "", first.client(t, one, args...))
			prints(t, "xend", second.client(t, two, "consume", topic, "billing", "--create", "--start", "earliest"))
		})
	})
}

type composeService struct {
	Build           struct{ Context string }
	Environment     map[string]string
	Volumes         []struct{ Source, Target string }
	Ports           []struct{ Published string }
	StopGracePeriod string                                `json:"stop_grace_period"`
	DependsOn       map[string]struct{ Condition string } `json:"depends_on"`
}

func testCompose(t *testing.T, program string) {
	t.Parallel()
	config := func(env ...string) ([]byte, error) {
		cmd := exec.Command(servers.Bin(t, "compose")+"/docker-compose",
			"-f", root+"/packaging/compose-postgres.yaml", "config", "--format=json")
		cmd.Env = append([]string{"HOME=" + t.TempDir()}, env...)
		return cmd.Output()
	}
	secrets := []string{"SPILLWAY_TOKEN=" + token, "POSTGRES_PASSWORD=needs/escaping@in#a:URL"}
	for _, only := range secrets {
		if _, err := config(only); err == nil {
			t.Errorf("the file is accepted with only %s", only)
		}
	}
	out, err := config(secrets...)
	check(t, err)
	var compose struct{ Services map[string]composeService }
	check(t, json.Unmarshal(out, &compose))

	// Set the database up as PostgreSQL's image would.
	database, env := servers.Postgres(t), compose.Services["postgres"].Environment
	database.Exec("CREATE DATABASE " + env["POSTGRES_DB"])
	database.Exec(fmt.Sprintf("ALTER ROLE %s PASSWORD '%s'", env["POSTGRES_USER"], env["POSTGRES_PASSWORD"]))

	var containers []*container
	for i, name := range []string{"spillway-1", "spillway-2"} {
		service := compose.Services[name]
		_, err := os.Stat(filepath.Join(service.Build.Context, "Dockerfile"))
		check(t, err)
		grace, err := time.ParseDuration(service.StopGracePeriod)
		check(t, err)
		if grace <= 5*time.Second+drainTimeout || service.DependsOn["postgres"].Condition != "service_healthy" ||
			service.Ports[0].Published != fmt.Sprint(8080+i) {
			t.Errorf("%s has the wrong grace period, dependency or port: %+v", name, service)
		}
		c := &container{program: program, dir: t.TempDir(), args: []string{"serve", "--advertise-url=127.0.0.1"}}
		if got := service.Environment["SPILLWAY_ADVERTISE_URL"]; got != name { // the flag overrides it, because only Compose resolves it
			t.Errorf("%s advertises %q", name, got)
		}
		for name, value := range service.Environment {
			c.env = append(c.env, name+"="+strings.Replace(value, "@postgres:5432/", "@"+database.Addr()+"/", 1))
		}
		for _, v := range service.Volumes {
			c.mount(t, v.Target, read(t, v.Source))
		}
		containers = append(containers, c)
	}
	shareMessages(t, containers[0], containers[1], "orders")
}
