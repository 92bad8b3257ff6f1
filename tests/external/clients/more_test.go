//go:build clients && moreclients

package clients

import (
	"strings"
	"testing"
)

func TestMoreSpring(t *testing.T) {
	t.Parallel()
	tools, _, _ := installed(t)
	_, env := sqsServer(t)
	dir, jars := t.TempDir(), tools+"/java/*"
	run(t, "sqs/java", []string{"javac", "-Xlint:all,-classfile,-processing", "-Werror", "-cp", jars, "-d", dir, "WithSpring.java"})
	run(t, dir, []string{"java", "-cp", jars + ":.", "WithSpring"}, env...)
}

func TestMoreExtendedClient(t *testing.T) {
	t.Parallel()
	tools, _, _ := installed(t)
	dir, jars := t.TempDir(), tools+"/java_extended/*"
	run(t, "sqs/java-extended", []string{"javac", "-Xlint:all,-classfile,-path", "-Werror", "-cp", jars, "-d", dir, "WithExtendedClient.java"})
	run(t, dir, []string{"java", "-cp", jars + ":.", "WithExtendedClient"}, extendedClientEnvironment(t)...)
}

func TestMoreSpringOnSNS(t *testing.T) {
	t.Parallel()
	tools, _, _ := installed(t)
	_, env := sqsServer(t)
	dir, jars := t.TempDir(), tools+"/java_sns/*"
	run(t, "sns/java", []string{
		"javac", "-Xlint:all,-classfile,-processing", "-Werror", "-cp", jars, "-d", dir, "WithSpring.java", "SpillwayMessageManager.java",
	})
	run(t, dir, []string{"java", "-cp", jars + ":.", "WithSpring"}, env...)
}

// TestMoreKombu runs kombu's own integration tests, which were written for goaws.
func TestMoreKombu(t *testing.T) {
	t.Parallel()
	tools, python, _ := installed(t)
	url, env := sqsServer(t)
	host, port, _ := strings.Cut(strings.TrimPrefix(url, "http://"), ":")
	without := strings.Join([]string{
		"test_failed_",             // they call a fixed port, not the server
		"test_ack_invalid_receipt", // expects goaws's 404 for a second delete, which SQS accepts
	}, " or ")
	t.Log(run(t, tools+"/kombu", []string{
		python + "/python", "-m", "pytest", "-q", "--tb=short", "--disable-warnings", "t/integration/test_sqs.py", "-k", "not (" + without + ")",
	}, append(env, "SQS_HOST="+host, "SQS_PORT="+port)...))
}
