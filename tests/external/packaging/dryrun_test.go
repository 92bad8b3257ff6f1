//go:build release && packaging && postgres && linux

package packaging

import (
	"debug/buildinfo"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/spillway-mq/spillway/tests/support/notrun"
)

// candidate is a release that has been built but not published.
type candidate struct {
	// dir is a copy of its files outside the checkout, and program is the one for this machine.
	dir, program string
	tag          string
}

// TestDryRun installs each artifact of the release in RELEASE_DIR as a user would, checks its version, and moves
// a message with it. TestDryRunOnAWS in localstack-tests does that for the AWS archive.
func TestDryRun(t *testing.T) {
	source := os.Getenv("RELEASE_DIR")
	if source == "" {
		t.Fatal("RELEASE_DIR is not set: run make test SUITE=release-dry-run")
	}
	t.Chdir("../../..")
	c := &candidate{dir: t.TempDir()}
	check(t, os.CopyFS(c.dir, os.DirFS(source)))
	prints(t, "", commandIn(t, c.dir, "sha256sum", "--check", "--strict", "SHA256SUMS"))
	c.tag = strings.TrimSpace(read(t, c.dir+"/VERSION"))
	c.program = c.dir + "/spillway-linux-" + runtime.GOARCH
	if err := os.Chmod(c.program, 0o700); err != nil {
		t.Fatalf("the dry run needs the program for this machine: %v", err)
	}

	t.Run("program", c.testPrograms)
	t.Run("image", c.testImage)
	t.Run("Go module", c.testGoModule)
	for _, artifact := range []struct {
		name, pattern string
		test          func(t *testing.T, file string)
	}{
		{"Helm chart", "spillway-[0-9]*.tgz", c.testChart},
		{"Python wheel", "spillway_mq-*.whl", c.testPython},
		{"Python source package", "spillway_mq-*.tar.gz", c.testPython},
		{"npm package", "spillway-mq-*.tgz", c.testNPM},
		{"CDK packages for TypeScript", "spillway-cdk-[0-9]*.tgz", c.testCDKTypeScript},
		{"CDK packages for Python", "spillway_cdk-*.whl", c.testCDKPython},
	} {
		files := c.find(t, artifact.pattern)
		if len(files) == 0 {
			notrun.Report(t.Output(), "installing the "+artifact.name, "it was not built")
		}
		for _, file := range files {
			t.Run(artifact.name, func(t *testing.T) { artifact.test(t, file) })
		}
	}
}

// find returns the files that SHA256SUMS lists and whose names match the pattern.
func (c *candidate) find(t *testing.T, pattern string) []string {
	files, err := filepath.Glob(filepath.Join(c.dir, pattern))
	check(t, err)
	sums := read(t, c.dir+"/SHA256SUMS")
	return slices.DeleteFunc(files, func(file string) bool { return !strings.Contains(sums, "  "+filepath.Base(file)+"\n") })
}

func commandIn(t *testing.T, dir, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	return cmd
}

// installedProgram runs a program in an empty folder, with no other environment than the given one.
func installedProgram(t *testing.T, program string) image {
	dir := t.TempDir()
	return func(env []string, args ...string) *exec.Cmd {
		cmd := commandIn(t, dir, program, args...)
		cmd.Env = append([]string{"HOME=" + dir}, env...)
		return cmd
	}
}

// checkProgram checks the version of a program or an image, and moves a message through it as server and client.
func (c *candidate) checkProgram(t *testing.T, run image) {
	prints(t, "^spillway "+regexp.QuoteMeta(c.tag)+" ", run(nil, "version"))
	help, err := run(nil, "deploy", "--help").Output()
	check(t, err)
	c.checkCitations(t, "the help", string(help))
	serving(t, run([]string{"SPILLWAY_LISTEN=127.0.0.1:0"}, "serve"), func(url, _ string) {
		produceAndConsume(t, run, "SPILLWAY_ENDPOINT="+url)
		c.checkServedOpenAPI(t, url)
	})
}

func (c *candidate) checkServedOpenAPI(t *testing.T, url string) {
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url+"/v1/openapi.yaml", http.NoBody)
	check(t, err)
	response, err := http.DefaultClient.Do(request)
	check(t, err)
	defer func() { _ = response.Body.Close() }()
	document, err := io.ReadAll(response.Body)
	check(t, err)
	check(t, yaml.Unmarshal(document, new(any)))
	c.checkCitations(t, "the OpenAPI document", string(document))
}

// checkCitations checks that text cites Markdown pages, and only by their addresses at the release's tag or commit.
func (c *candidate) checkCitations(t *testing.T, what, text string) {
	ref := strings.TrimSuffix(strings.TrimPrefix(c.tag, "v0.0.0-dev.g"), ".dirty")
	want := "https://github.com/spillway-mq/spillway/blob/" + ref + "/"
	pages := regexp.MustCompile(`[\w:/.-]+/[\w-]+\.md\b`).FindAllString(text, -1)
	if len(pages) == 0 {
		t.Errorf("%s cites no page", what)
	}
	for _, page := range pages {
		if !strings.HasPrefix(page, want) {
			t.Errorf("%s cites %s, want an address below %s", what, page, want)
		}
	}
}

func produceAndConsume(t *testing.T, run image, env ...string) {
	prints(t, "", run(env, "produce", "orders", "--create", "--body", "hello"))
	prints(t, "(?m)^hello$", run(env, "consume", "orders", "billing", "--create", "--start", "earliest"))
}

// testPrograms runs the program for this machine. Those for other platforms can only be inspected.
func (c *candidate) testPrograms(t *testing.T) {
	c.checkProgram(t, installedProgram(t, c.program))
	for _, goos := range []string{"linux", "darwin", "windows"} {
		for _, file := range c.find(t, "spillway-"+goos+"-*") {
			arch := strings.TrimSuffix(strings.TrimPrefix(filepath.Base(file), "spillway-"+goos+"-"), ".exe")
			info, err := buildinfo.ReadFile(file)
			check(t, err)
			for key, value := range map[string]string{"GOOS": goos, "GOARCH": arch, "CGO_ENABLED": "0"} {
				if !slices.Contains(info.Settings, debug.BuildSetting{Key: key, Value: value}) {
					t.Errorf("%s was not built with %s=%s", file, key, value)
				}
			}
			if !strings.Contains(read(t, file), c.tag) {
				t.Errorf("%s does not contain the version %s", file, c.tag)
			}
		}
	}
}

// testImage runs the released image under Docker. If it cannot, it follows the Dockerfile in a chroot.
func (c *candidate) testImage(t *testing.T) {
	archives := c.find(t, "spillway-image.tar")
	reason := "it was not built"
	if len(archives) > 0 {
		if exec.Command("skopeo", "--version").Run() == nil && exec.Command("docker", "info").Run() == nil {
			c.checkProgram(t, loadImage(t, archives[0]))
			return
		}
		reason = "that needs Docker and skopeo"
	}
	notrun.Report(t.Output(), "running the released image", reason+"; the Dockerfile is followed in a chroot instead")
	t.Setenv("VERSION", c.tag) // the build argument
	c.checkProgram(t, chrootImage(t, ".", nil))
}

// loadImage gives Docker this machine's image from an OCI archive, a format that not every Docker can load itself.
func loadImage(t *testing.T, archive string) image {
	name, converted := fmt.Sprint("spillway-dry-run:", os.Getpid()), t.TempDir()+"/image.tar"
	prints(t, "", exec.Command("skopeo", "copy", "oci-archive:"+archive, "docker-archive:"+converted+":"+name))
	prints(t, "", exec.Command("docker", "load", "--input", converted))
	t.Cleanup(func() { _ = exec.Command("docker", "rmi", "--force", name).Run() })
	return engineImage(t, "docker", name, nil)
}
