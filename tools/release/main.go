// Release builds and publishes everything that users install, with one version: the program for each platform, the
// archive for `spillway deploy`, the container image, the Helm chart, and the SDKs and CDK packages for Python and npm.
// It runs in the root of the repository. docs/internals/releasing.md describes the procedure.
//
//	go run ./tools/release -version v1.2.3 -out out/release
//	go run ./tools/release -artifacts program,aws -systems linux/amd64 -arch arm64
//	go run ./tools/release preflight out/release
//	go run ./tools/release publish out/release
//	go run ./tools/release site v1.2.3
//	go run ./tools/release notices out/THIRD_PARTY_NOTICES
//
// No file in the repository holds the version: it is written into copies. Publishing builds nothing, so the files
// that `make test SUITE=release-dry-run` has tested are the files that users get.
package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
)

// What a complete release has: the artifacts, the platforms of the program, and the architectures of the functions.
const (
	allArtifacts     = "program,aws,image,chart,python,npm,cdk"
	allSystems       = "linux/amd64,linux/arm64,darwin/amd64,darwin/arm64,windows/amd64,windows/arm64"
	allArchitectures = "arm64,amd64"
)

// Where a release is published.
const (
	repository      = "spillway-mq/spillway"
	repositoryURL   = "https://github.com/" + repository
	imageRepository = "ghcr.io/" + repository
	chartRegistry   = "oci://ghcr.io/spillway-mq/charts"
	packageName     = "spillway-mq"
)

// The programs that tools/servers and tools/uv install.
const (
	helm     = ".tools/servers/helm/bin/helm"
	uv       = ".tools/uv/bin/uv"
	uvPython = ".tools/uv/bin/python"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, os.Args[1:], os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "tools/release:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, w io.Writer) error {
	for _, command := range []struct {
		name, argument string
		run            func(string) error
	}{
		{"preflight", "FOLDER", func(dir string) error { return preflight(ctx, dir, execute, w) }},
		{"publish", "FOLDER", func(dir string) error { return publish(ctx, dir, execute, w) }},
		{"site", "TAG", func(tag string) error { return decideSite(ctx, tag, execute, w) }},
		{"notices", "FILE", func(file string) error { return writeNotices(ctx, file) }},
	} {
		if len(args) == 0 || args[0] != command.name {
			continue
		}
		if len(args) != 2 {
			return fmt.Errorf("usage: %s %s", command.name, command.argument)
		}
		return command.run(args[1])
	}
	flags := flag.NewFlagSet("release", flag.ContinueOnError)
	tag := flags.String("version", "", "the release's `tag` (default: the tag of a clean checkout, or else a development version)")
	out := flags.String("out", "out/release", "write to this `folder`")
	artifactList := flags.String("artifacts", "", "build only this comma-separated `list` of "+allArtifacts)
	systemList := flags.String("systems", "", "build the program and the image only for this comma-separated `list` of "+allSystems)
	archList := flags.String("arch", "", "build the Lambda functions only for this `architecture`, arm64 or amd64")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	b := &builder{w: w}
	var err error
	if b.artifacts, err = choose("ARTIFACTS (-artifacts)", *artifactList, allArtifacts); err != nil {
		return err
	}
	if b.systems, err = choose("PLATFORM (-systems)", *systemList, allSystems); err != nil {
		return err
	}
	if b.architectures, err = choose("ARCH (-arch)", *archList, allArchitectures); err != nil {
		return err
	}
	if b.version, err = chooseVersion(ctx, *tag, execute); err != nil {
		return err
	}
	if b.dir, err = filepath.Abs(*out); err != nil {
		return err
	}
	return b.build(ctx)
}

// choose returns the values of all that list names, or all of them if list is empty. Both are comma-separated.
func choose(option, list, all string) ([]string, error) {
	valid := strings.Split(all, ",")
	if list == "" {
		return valid, nil
	}
	chosen := strings.Split(list, ",")
	for _, value := range chosen {
		if !slices.Contains(valid, value) {
			return nil, fmt.Errorf("%s must be one of %s, not %q", option, strings.Join(valid, ", "), value)
		}
	}
	return slices.DeleteFunc(valid, func(value string) bool { return !slices.Contains(chosen, value) }), nil
}

// executor runs a program and returns its standard output, also if it fails.
type executor func(ctx context.Context, name string, args ...string) (string, error)

// execute is the executor for real programs. Its errors contain the program's output.
func execute(ctx context.Context, name string, args ...string) (string, error) {
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...) // #nosec G204 G702 -- this package names the programs
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return stdout.String(), fmt.Errorf("%s %s: %w\n%s%s", name, strings.Join(args, " "), err, &stdout, &stderr)
	}
	return strings.TrimSpace(stdout.String()), nil
}

// executeAll runs commands in order, until one fails.
func executeAll(ctx context.Context, execute executor, commands ...[]string) error {
	for _, command := range commands {
		if _, err := execute(ctx, command[0], command[1:]...); err != nil {
			return err
		}
	}
	return nil
}
