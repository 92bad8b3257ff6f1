//go:build localstack

package localstack

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/wait"
)

// boto3Scenario sends a message from SNS to SQS. The second receive goes to the queue URL itself, as older clients do.
const boto3Scenario = `python3 - <<'END'
import os, boto3, botocore.exceptions
endpoint = os.environ["SPILLWAY_ENDPOINT"]
sqs, sns = (boto3.client(service, endpoint_url=endpoint) for service in ("sqs", "sns"))
url = sqs.get_queue_url(QueueName="emails")["QueueUrl"]
arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
topic = sns.create_topic(Name="events")["TopicArn"]
sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes={"RawMessageDelivery": "true"})
sqs.send_message(QueueUrl=url, MessageBody="sent with SQS")
print(sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"][0]["Body"])
sns.publish(TopicArn=topic, Message="published with SNS")
print(boto3.client("sqs", endpoint_url=url).receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"][0]["Body"])
try:
    boto3.client("sqs", endpoint_url=endpoint, aws_access_key_id="test", aws_secret_access_key="wrong").list_queues()
except botocore.exceptions.ClientError as error:
    print("a wrong secret:", error.response["Error"]["Code"])
END
`

// closeTerminalAtBootstrap is a Python program that runs its arguments in a terminal, and closes it during the bootstrap.
const closeTerminalAtBootstrap = `
import os, pty, signal, sys
pid, terminal = pty.fork()
if pid == 0:
    os.execvp(sys.argv[1], sys.argv[1:])
signal.signal(signal.SIGTERM, lambda *_: os.killpg(pid, signal.SIGTERM))
output = b""
while b"bootstrapping" not in output:
    output += os.read(terminal, 4096)
os.close(terminal)
print(output.decode(), "closed the terminal", flush=True)
os.waitpid(pid, 0)
`

var leaderRanOK = regexp.MustCompile(`"check":\s*"leader\.ran",\s*"status":\s*"ok"`)

// TestLocalAWS runs `make local-aws`, which starts its own emulator, in a shell that is configured for another account.
func TestLocalAWS(t *testing.T) {
	// Download everything first, because the decoy is also the proxy. tools/clients installs boto3.
	install := exec.CommandContext(t.Context(), "sh", "-ec", "tools/cdk; tools/ministack; tools/clients sdks; go mod download")
	install.Dir = ".."
	if output, err := install.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}

	// Under nohup, make would inherit an ignored SIGHUP. A handler is not inherited.
	if signal.Ignored(syscall.SIGHUP) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}

	t.Run("use and Ctrl-C", func(t *testing.T) {
		l := startLocalAWS(t, "-c functionUrls=true")
		l.waitFor(t, "Press Ctrl-C")
		l.checkDoctor(t)
		_, instructions, _ := strings.Cut(l.output(), "Ready after")
		var commands string
		for line := range strings.Lines(instructions) {
			if strings.HasPrefix(line, "  ") {
				commands += line
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), deployTimeout)
		defer cancel()
		shell := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", commands+boto3Scenario)
		shell.Env = l.env
		output, err := shell.CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s\n%s", err, commands, output)
		}
		for _, want := range []string{
			"note 3\nnote 4, uploaded to S3\n", "'name': 'jobs'", fmt.Sprintf("http://127.0.0.1:%d/%s/emails\n", l.port+1, account), ":user/local\n",
			"sent with SQS\npublished with SNS\na wrong secret: SignatureDoesNotMatch\n",
		} {
			if !bytes.Contains(output, []byte(want)) {
				t.Errorf("the output lacks %q:\n%s", want, output)
			}
		}
		if n := bytes.Count(output, []byte("a published message reaches a subscribed queue")); n != 2 {
			t.Errorf("the self-test of SNS passed at %d endpoints, want the gateway and the function URL:\n%s", n, output)
		}
		if running := strings.Join(l.processes(), "\n"); !strings.Contains(running, "/bootstrap") {
			t.Errorf("the search for processes finds no function:\n%s", running)
		}
		l.signal(t, -l.make.Process.Pid, syscall.SIGINT)
		l.checkEnd(t, "Stopped.")
	})
	t.Run("SIGTERM to make during the deployment", func(t *testing.T) {
		l := startLocalAWS(t, "")
		l.waitFor(t, "deploying the stack")
		eventually(t, "the CDK app", func() bool { return strings.Contains(strings.Join(l.processes(), "\n"), "jsii") })
		l.signal(t, l.make.Process.Pid, syscall.SIGTERM)
		l.checkEnd(t, "Stopped.")
	})
	t.Run("SIGHUP from a shell", func(t *testing.T) {
		l := startLocalAWS(t, "")
		l.waitFor(t, "starting the emulator")
		l.signal(t, -l.make.Process.Pid, syscall.SIGHUP)
		l.checkEnd(t, "Stopped.")
	})
	t.Run("closed terminal without a shell", func(t *testing.T) {
		l := startLocalAWS(t, "", "python3", "-c", closeTerminalAtBootstrap)
		l.waitFor(t, "bootstrapping")
		l.checkEnd(t, "closed the terminal")
	})
	t.Run("failed deployment", func(t *testing.T) {
		l := startLocalAWS(t, "-c colour=red")
		l.waitFor(t, "local-aws: deploying the stack")
		l.checkEnd(t, `unknown setting "colour"`)
	})
}

// localAWS is a run of `make local-aws`.
type localAWS struct {
	make   *exec.Cmd
	exited chan struct{}
	env    []string
	port   int
	// tempDir is the run's TMPDIR.
	tempDir, outputPath string
}

// startLocalAWS starts make, as the arguments of wrapper if that is given.
func startLocalAWS(t *testing.T, settings string, wrapper ...string) *localAWS {
	t.Helper()
	l := &localAWS{exited: make(chan struct{}), tempDir: t.TempDir(), outputPath: filepath.Join(t.TempDir(), "output")}
	l.env, l.port = append(decoyEnvironment(t), "TMPDIR="+l.tempDir), freePortPair(t)
	output, err := os.Create(l.outputPath)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = output.Close() }()
	args := slices.Concat(wrapper, []string{"make", "local-aws", "PORT=" + strconv.Itoa(l.port), "CONTEXT=" + settings, "CDK_ARGS=--profile decoy"})
	l.make = exec.CommandContext(t.Context(), args[0], args[1:]...)
	l.make.Dir, l.make.Env, l.make.Stdout, l.make.Stderr = "..", l.env, output, output
	l.make.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // like a shell's foreground job
	l.make.Cancel = func() error { return syscall.Kill(-l.make.Process.Pid, syscall.SIGTERM) }
	if err := l.make.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = l.make.Wait() // the tests check the output
		close(l.exited)
	}()
	t.Cleanup(func() { <-l.exited })
	return l
}

// decoyEnvironment returns the environment of a user whose every AWS setting leads to a listener of the test. The test
// fails if anything calls the listener or runs the profile's credential_process.
func decoyEnvironment(t *testing.T) []string {
	t.Helper()
	decoy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t.Errorf("the decoy received %s %s", r.Method, r.RequestURI)
		w.WriteHeader(http.StatusForbidden)
	}))
	t.Cleanup(decoy.Close)
	home := t.TempDir()
	marker := filepath.Join(home, "credential-process-ran")
	t.Cleanup(func() {
		if _, err := os.Stat(marker); err == nil {
			t.Error("the profile's credential_process ran")
		}
	})
	profile := "endpoint_url = " + decoy.URL + "\ncredential_process = touch " + marker + "\n"
	if err := os.Mkdir(filepath.Join(home, ".aws"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		".aws/config":      "[default]\n" + profile + "[profile decoy]\n" + profile,
		".aws/credentials": "[default]\n" + profile + "[decoy]\n" + profile,
		".cdk.json":        `{"profile": "decoy", "proxy": "` + decoy.URL + `", "context": {"fromHome": "rejected as an unknown setting"}}`,
		"token":            "decoy",
	} {
		if err := os.WriteFile(filepath.Join(home, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	root, _ := filepath.Abs("..")
	env := append(os.Environ(), "HOME="+home, "AWS_EC2_METADATA_DISABLED=true", "no_proxy=", "NO_PROXY=",
		"PATH="+filepath.Join(root, ".tools", "clients", "python", "bin")+":"+os.Getenv("PATH"), "PYTHONPATH="+filepath.Join(root, "sdk", "python", "src"),
		"AWS_PROFILE=decoy", "AWS_DEFAULT_PROFILE=decoy", "CDK_PROFILE=decoy", "AWS_SESSION_TOKEN=decoy", "SPILLWAY_TOKEN=decoy",
		"AWS_WEB_IDENTITY_TOKEN_FILE="+filepath.Join(home, "token"), "AWS_ROLE_ARN=arn:aws:iam::111122223333:role/decoy",
		"AWS_USE_FIPS_ENDPOINT=true", "AWS_USE_DUALSTACK_ENDPOINT=true")
	for name := range strings.FieldsSeq(`AWS_ENDPOINT_URL AWS_ENDPOINT_URL_STS AWS_ENDPOINT_URL_S3 AWS_ENDPOINT_URL_CLOUDFORMATION
		AWS_ENDPOINT_URL_DYNAMODB AWS_CONTAINER_CREDENTIALS_FULL_URI SPILLWAY_ENDPOINT HTTP_PROXY HTTPS_PROXY http_proxy https_proxy`) {
		env = append(env, name+"="+decoy.URL)
	}
	for _, name := range []string{"GOCACHE", "GOMODCACHE", "GOPATH", "GOENV"} { // their defaults are in the real home folder
		value, err := exec.CommandContext(t.Context(), "go", "env", name).Output()
		if err != nil {
			t.Fatal(err)
		}
		env = append(env, name+"="+strings.TrimSpace(string(value)))
	}
	return env
}

// freePortPair returns a free port whose successor is free too. It is below the range from which the system assigns ports.
func freePortPair(t *testing.T) int {
	t.Helper()
	for port := 24566; port < 25000; port += 2 {
		if portIsFree(t, port) && portIsFree(t, port+1) {
			return port
		}
	}
	t.Fatal("no two free ports")
	return 0
}

func portIsFree(t *testing.T, port int) bool {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:"+strconv.Itoa(port))
	return err == nil && listener.Close() == nil
}

func (l *localAWS) output() string {
	data, _ := os.ReadFile(l.outputPath)
	return string(data)
}

func (l *localAWS) waitFor(t *testing.T, text string) {
	t.Helper()
	timeout := time.After(buildTimeout + deployTimeout)
	for over := false; !strings.Contains(l.output(), text); {
		if over {
			t.Fatalf("the output lacks %q:\n%s", text, l.output())
		}
		select {
		case <-l.exited:
			over = true
		case <-timeout:
			over = true
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// checkDoctor checks that `spillway doctor` passes and sees a scheduled run of the leader. Its exit code is not enough,
// because leader.ran is only a warning in the first minutes of a stack.
func (l *localAWS) checkDoctor(t *testing.T) {
	t.Helper()
	script := fmt.Sprintf(`. ../out/local-aws/%d.env; spillway doctor --endpoint "$SPILLWAY_ENDPOINT" --output json`, l.port)
	var output []byte
	within(t, 2*time.Minute, "the doctor sees a run of the leader, which is scheduled every minute", func() bool {
		shell := exec.CommandContext(t.Context(), "bash", "-ec", script)
		shell.Env = l.env
		var err error
		if output, err = shell.CombinedOutput(); err != nil {
			t.Fatalf("spillway doctor: %v\n%s", err, output)
		}
		return leaderRanOK.Match(output)
	})
	if t.Failed() {
		t.Logf("the doctor's last output:\n%s", output)
	}
}

func (l *localAWS) signal(t *testing.T, pid int, sig syscall.Signal) {
	t.Helper()
	if err := syscall.Kill(pid, sig); err != nil {
		t.Fatal(err)
	}
}

// processes returns the command lines of the run's processes, which it recognizes by their TMPDIR.
func (l *localAWS) processes() (commands []string) {
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		if env, _ := os.ReadFile(dir + "/environ"); bytes.Contains(env, []byte("TMPDIR="+l.tempDir)) {
			command, _ := os.ReadFile(dir + "/cmdline")
			commands = append(commands, fmt.Sprintf("%.300s", bytes.ReplaceAll(command, []byte{0}, []byte(" "))))
		}
	}
	return commands
}

// checkEnd checks that the run ends with a message, and that nothing is left when make exits.
func (l *localAWS) checkEnd(t *testing.T, message string) {
	t.Helper()
	wait.Receive(t, "the end of make", l.exited)
	if !strings.Contains(l.output(), message) {
		t.Errorf("the output lacks %q:\n%s", message, l.output())
	}
	if left := l.processes(); len(left) > 0 {
		t.Errorf("processes are left: %q", left)
	}
	for _, pattern := range []string{l.tempDir + "/*", fmt.Sprintf("../out/local-aws/%d.env", l.port), fmt.Sprintf("/tmp/ministack-*%d*", l.port)} {
		if left, _ := filepath.Glob(pattern); len(left) > 0 {
			t.Errorf("files are left: %q", left)
		}
	}
}
