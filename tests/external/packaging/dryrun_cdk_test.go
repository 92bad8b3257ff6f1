//go:build release && packaging && postgres && linux

package packaging

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The apps service and queue_stack in testdata/dryrun are the same in TypeScript and Python. The first uses the deployment
// that the second creates.

// testCDKTypeScript takes the npm package of the library.
func (c *candidate) testCDKTypeScript(t *testing.T, library string) {
	dir := newProject(t, "service.ts", "queue_stack.ts")
	check(t, os.WriteFile(dir+"/package.json", []byte("{}"), 0o600))
	install := func(packages ...string) {
		prints(t, "", commandIn(t, dir, "npm", append([]string{"install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline"}, packages...)...))
	}
	compileAndSynthesize := func(app string) string {
		prints(t, "", commandIn(t, dir, "node_modules/.bin/tsc", "--strict", "--skipLibCheck", "--module", "nodenext", app+".ts"))
		return synthesize(t, commandIn(t, dir, "node", app+".js"))
	}

	install(library, "aws-cdk-lib@"+pinnedVersion(t, "sdk/cdk", "aws-cdk-lib"), "typescript@"+pinnedVersion(t, "sdk/typescript", "typescript"))
	onlyMatch(t, dir+"/node_modules/spillway*")
	checkServiceStack(t, compileAndSynthesize("service"))

	install(c.withFunctions(t, "-", "-*.tgz")...)
	c.checkQueueStack(t, compileAndSynthesize("queue_stack"))

	for _, name := range []string{"spillway-cdk", "spillway-cdk-deployment"} {
		installed := dir + "/node_modules/" + name + "/"
		var metadata struct{ Version string }
		check(t, json.Unmarshal([]byte(read(t, installed+"package.json")), &metadata))
		if "v"+metadata.Version != strings.Replace(c.tag, "-dev.", "-dev.0+", 1) {
			t.Errorf("%s of %s has the version %s", name, c.tag, metadata.Version)
		}
		read(t, installed+"LICENSE")
		c.checkREADME(t, read(t, installed+"README.md"), "# "+name+"\n")
	}
	for _, arch := range []string{"arm64", "amd64"} {
		read(t, dir+"/node_modules/spillway-cdk-functions-"+arch+"/THIRD_PARTY_NOTICES")
	}
}

// withFunctions returns the files of the deployment's package and of those that have its functions. separator joins the words of their names.
func (c *candidate) withFunctions(t *testing.T, separator, suffix string) (files []string) {
	for _, name := range []string{"spillway-cdk-deployment", "spillway-cdk-functions-arm64", "spillway-cdk-functions-amd64"} {
		files = append(files, onlyMatch(t, c.dir+"/"+strings.ReplaceAll(name, "-", separator)+suffix))
	}
	return files
}

// testCDKPython takes the wheel of the library.
func (c *candidate) testCDKPython(t *testing.T, library string) {
	dir := newProject(t, "service.py", "queue_stack.py")
	prints(t, "", commandIn(t, dir, "python3", "-m", "venv", "venv"))
	packages, python := dir+"/venv/lib/python*/site-packages/", dir+"/venv/bin/python"

	c.pipInstall(t, dir, "spillway-cdk", library, "aws-cdk-lib=="+pinnedVersion(t, "sdk/cdk", "aws-cdk-lib"))
	onlyMatch(t, packages+"spillway*.dist-info")
	checkServiceStack(t, synthesize(t, commandIn(t, dir, python, "service.py")))

	wheels := c.withFunctions(t, "_", "-*.whl")
	c.pipInstall(t, dir, "spillway-cdk-deployment", wheels...)
	c.checkQueueStack(t, synthesize(t, commandIn(t, dir, python, "queue_stack.py")))

	for _, name := range []string{"spillway-cdk", "spillway-cdk-deployment"} {
		info := onlyMatch(t, packages+strings.ReplaceAll(name, "-", "_")+"-*.dist-info")
		read(t, info+"/licenses/LICENSE")
		c.checkREADME(t, read(t, info+"/METADATA"), "# "+name+"\n")
	}
	for _, arch := range []string{"arm64", "amd64"} {
		onlyMatch(t, packages+"spillway_cdk_functions_"+arch+"-*.dist-info/licenses/NOTICE")
	}
}

// pinnedVersion returns the version of a development dependency of the npm package in dir.
func pinnedVersion(t *testing.T, dir, name string) string {
	var metadata struct{ DevDependencies map[string]string }
	check(t, json.Unmarshal([]byte(read(t, dir+"/package.json")), &metadata))
	if metadata.DevDependencies[name] == "" {
		t.Fatalf("%s does not depend on %s", dir, name)
	}
	return metadata.DevDependencies[name]
}

// synthesize runs a CDK app that can neither download nor build: Node.js opens no connection, and PATH has no other
// program. It returns the folder of the cloud assembly.
func synthesize(t *testing.T, app *exec.Cmd) string {
	node, err := exec.Command("node", "--print", "process.execPath").Output()
	check(t, err)
	offline, err := filepath.Abs("tests/external/packaging/testdata/dryrun/offline.cjs")
	check(t, err)
	home, out := t.TempDir(), t.TempDir()
	check(t, os.Symlink(strings.TrimSpace(string(node)), home+"/node"))
	app.Env = []string{"PATH=" + home, "HOME=" + home, "CDK_OUTDIR=" + out, `NODE_OPTIONS=--require "` + offline + `"`}
	prints(t, "", app)
	return out
}

func checkServiceStack(t *testing.T, assembly string) {
	checkTemplate(t, assembly+"/Service.template.json", "Custom::SpillwayDeclarations", "Queue-ProviderArn", "billing", "/v1/topics/orders/messages")
}

// checkQueueStack checks the template, and that the functions of this release are assets that only need an upload.
func (c *candidate) checkQueueStack(t *testing.T, assembly string) {
	var manifest struct {
		Files map[string]struct {
			Source struct{ Path, Packaging string }
		}
		DockerImages map[string]any
	}
	check(t, json.Unmarshal([]byte(read(t, assembly+"/Queue.assets.json")), &manifest))
	if len(manifest.DockerImages) > 0 {
		t.Errorf("the stack builds images: %v", manifest.DockerImages)
	}
	var archives []string
	for hash, file := range manifest.Files {
		if file.Source.Packaging != "file" {
			t.Errorf("the asset %s is not a finished file: %+v", hash, file.Source)
		}
		if strings.HasSuffix(file.Source.Path, ".zip") {
			archives = append(archives, hash+".zip")
			c.checkFunctionArchive(t, filepath.Join(assembly, file.Source.Path))
		}
	}
	template := checkTemplate(t, assembly+"/Queue.template.json", "Custom::SpillwayDeclarations", "aws:kms", `"7s"`, c.tag)
	used := regexp.MustCompile(`[0-9a-f]{64}\.zip`).FindAllString(template, -1)
	slices.Sort(used)
	slices.Sort(archives)
	used = slices.Compact(used)
	if len(used) == 0 || !slices.Equal(used, archives) {
		t.Errorf("the functions use the archives %v, and the assets are %v", used, archives)
	}
}

func (c *candidate) checkFunctionArchive(t *testing.T, file string) {
	archive, err := zip.OpenReader(file)
	check(t, err)
	defer func() { _ = archive.Close() }()
	program, err := fs.ReadFile(archive, "bootstrap")
	check(t, err)
	if !bytes.Contains(program, []byte(c.tag)) {
		t.Errorf("the function in %s does not contain the version %s", file, c.tag)
	}
}

// checkTemplate returns the text of a template, which must contain each of the parts.
func checkTemplate(t *testing.T, file string, parts ...string) string {
	template := read(t, file)
	for _, part := range parts {
		if !strings.Contains(template, part) {
			t.Errorf("%s does not contain %s", filepath.Base(file), part)
		}
	}
	return template
}
