// Functions builds the AWS Lambda functions: build/NAME/bootstrap for infra, and build/NAME.zip for releases.
// It prints the sizes and the time from the start of each process to its first runtime API request.
//
//	go run ./tools/functions -arch amd64
//
// In a module that uses the construct infra/spillway, it builds the functions of the required Spillway version:
//
//	go run github.com/spillway-mq/spillway/tools/functions
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/manual"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, os.Args[1:], os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "tools/functions:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, w io.Writer) error {
	o := options{Names: []string{"produce", "consume", "sqs", "leader", "compactor", "provider"}, SlowStart: 40 * time.Millisecond}
	flags := flag.NewFlagSet("functions", flag.ContinueOnError)
	flags.StringVar(&o.Arch, "arch", "arm64", "build for `arm64 or amd64`")
	flags.StringVar(&o.Out, "out", "build", "write to this `folder`")
	// The functions are compiled inside the module's folder, so Go records no version in them, even for a downloaded module.
	flags.StringVar(&o.Version, "version", manual.Version(), "link to the manual of this `version`")
	flags.BoolVar(&o.Zip, "zip", true, "write NAME.zip; a deployment with the CDK needs no archives")
	flags.IntVar(&o.Starts, "starts", 10, "how often to start each; the fastest counts. 0 measures nothing")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if o.Arch != "arm64" && o.Arch != "amd64" {
		return fmt.Errorf("-arch must be arm64 or amd64, not %q", o.Arch)
	}
	if runtime.GOOS != "linux" {
		o.Starts = 0 // the binaries run only on Linux
	}
	var err error
	if o.Root, err = sourceOf(ctx, "github.com/spillway-mq/spillway"); err != nil {
		return err
	}
	return build(ctx, o, w)
}
