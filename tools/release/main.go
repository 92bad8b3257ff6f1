// Release builds the artifacts for users without Go or Node.js: the spillway binary for each platform, and
// spillway-aws.zip, which holds the CloudFormation template and the function archives for `spillway deploy`.
//
//	go run ./tools/release -version v1.2.3 -out out/release
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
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
	systems := flags.String("systems", "linux/amd64,linux/arm64,darwin/amd64,darwin/arm64,windows/amd64,windows/arm64", "build the program for this `list`")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if err := os.MkdirAll(*out, 0o750); err != nil {
		return err
	}
	l := &checksumList{dir: *out, w: w}
	if _, err := fmt.Fprintln(w, "building for AWS and for each system, which takes minutes"); err != nil {
		return err
	}
	if err := deployment(ctx, *version, filepath.Join(*out, "spillway-aws.zip")); err != nil {
		return err
	}
	if err := l.add("spillway-aws.zip"); err != nil {
		return err
	}
	for system := range strings.SplitSeq(*systems, ",") {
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
