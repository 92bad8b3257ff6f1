// Functions builds the AWS Lambda functions: build/NAME/bootstrap for the deployment, build/NAME.zip
// to see what it weighs. It prints the sizes and the time from the start of each process to its
// first request of the runtime API, and fails if a zip is too big.
//
//	go run ./tools/functions -arch amd64
//
// In a module that uses the construct infra/spillway it builds those of the version that the module requires:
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
	o := options{
		MaxZipBytes: 5_650_000, Names: []string{"produce", "consume", "sqs", "leader", "compactor"},
		SlowStart: 40 * time.Millisecond, MaxOf: map[string]int64{
			"compactor": 7_000_000, // which writes Parquet files
			"consume":   5_800_000, // which has the dispatcher and its targets
			"sqs":       5_850_000, // which has a second API
			"leader":    5_850_000, // which has the time zones of schedules
		},
	}
	flags := flag.NewFlagSet("functions", flag.ContinueOnError)
	flags.StringVar(&o.Arch, "arch", "arm64", "build for `arm64 or amd64`")
	flags.StringVar(&o.Out, "out", "build", "write to this `folder`")
	flags.IntVar(&o.Starts, "starts", 10, "how often to start each; the fastest counts. 0 measures nothing")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if o.Arch != "arm64" && o.Arch != "amd64" {
		return fmt.Errorf("-arch must be arm64 or amd64, not %q", o.Arch)
	}
	if runtime.GOOS != "linux" {
		o.Starts = 0 // what is built runs on Linux only
	}
	var err error
	if o.Root, err = sourceOf(ctx, "github.com/spillway-mq/spillway"); err != nil {
		return err
	}
	return build(ctx, o, w)
}
