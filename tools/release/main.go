// Release builds the artifacts for users without Go or Node.js: the spillway binary for each platform, and
// spillway-aws.zip, which holds the CloudFormation template and the function archives for `spillway deploy`.
//
//	go run ./tools/release -version v1.2.3 -out out/release
//	go run ./tools/release -systems linux/amd64 -arch arm64
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
)

// The platforms of the program and the architectures of the functions in a complete release.
const (
	allSystems       = "linux/amd64,linux/arm64,darwin/amd64,darwin/arm64,windows/amd64,windows/arm64"
	allArchitectures = "arm64,amd64"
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
	flags := flag.NewFlagSet("release", flag.ContinueOnError)
	version := flags.String("version", "devel", "what the deployment's output `Version` says")
	out := flags.String("out", "out/release", "write to this `folder`")
	systemList := flags.String("systems", "", "build the program only for this comma-separated `list` of "+allSystems)
	archList := flags.String("arch", "", "build the Lambda functions only for this `architecture`, arm64 or amd64")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	systems, err := choose("PLATFORM (-systems)", *systemList, allSystems)
	if err != nil {
		return err
	}
	architectures, err := choose("ARCH (-arch)", *archList, allArchitectures)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(*out, 0o750); err != nil {
		return err
	}
	l := &checksumList{dir: *out, w: w}
	if _, err := fmt.Fprintf(w, "building the functions for %s and the program for %s, which takes minutes\n",
		strings.Join(architectures, ", "), strings.Join(systems, ", ")); err != nil {
		return err
	}
	if err := deployment(ctx, *version, architectures, filepath.Join(*out, "spillway-aws.zip")); err != nil {
		return err
	}
	if err := l.add("spillway-aws.zip"); err != nil {
		return err
	}
	for _, system := range systems {
		goos, arch, _ := strings.Cut(system, "/")
		name := "spillway-" + goos + "-" + arch
		if goos == "windows" {
			name += ".exe"
		}
		if err := command(ctx, []string{"GOOS=" + goos, "GOARCH=" + arch, "CGO_ENABLED=0"},
			"go", "build", "-trimpath", "-ldflags", "-s -w", "-o", filepath.Join(*out, name), "./cmd/spillway"); err != nil {
			return err
		}
		if err := l.add(name); err != nil {
			return err
		}
	}
	return l.write()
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
