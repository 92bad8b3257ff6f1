// Localaws runs the serverless stack on this machine until it is interrupted (docs/guides/local-aws.md). It starts the
// emulator, deploys with the CDK, and prints the environment for clients. Run it from the module's folder:
//
//	make local-aws PORT=4566 CONTEXT='-c preset=lean'
//
// It links no AWS SDK, so it compiles in seconds and reports a missing prerequisite before the long build.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
)

const stackName = "Spillway"

// options holds the command line.
type options struct {
	// port is the emulator's. The API is served on the next one.
	port     int
	settings map[string]string
}

func main() {
	ctx, stop := context.WithCancel(context.Background())
	// The handlers stay installed, so that a second Ctrl-C cannot cut the cleanup short.
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM, syscall.SIGQUIT}
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores it
		signals = append(signals, syscall.SIGHUP)
		go watchTerminal(stop)
	}
	ctx, _ = signal.NotifyContext(ctx, signals...)
	// By default, a write to a closed standard output would end the program without cleanup.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)

	o, err := parseOptions(os.Args[1:], os.Stderr)
	if err == nil {
		err = run(ctx, o, os.Stdout)
	}
	stop()
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "local-aws:", err)
		os.Exit(1)
	}
}

func parseOptions(args []string, stderr io.Writer) (options, error) {
	o := options{settings: map[string]string{}}
	flags := flag.NewFlagSet("local-aws", flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.IntVar(&o.port, "port", 4566, "the emulator's `port`; the API uses the next one")
	flags.Func("c", "a setting of the deployment, `KEY=VALUE`; may be repeated", func(setting string) error {
		key, value, ok := strings.Cut(setting, "=")
		if !ok {
			return errors.New("must be KEY=VALUE")
		}
		o.settings[key] = value
		return nil
	})
	if err := flags.Parse(args); err != nil {
		return o, err
	}
	// Nothing is passed through to the CDK, because arguments such as --profile could select a real account.
	if flags.NArg() > 0 {
		return o, fmt.Errorf("unexpected argument %q: CONTEXT takes only settings, such as -c preset=lean", flags.Arg(0))
	}
	if o.port < 1 || o.port > 65534 {
		return o, fmt.Errorf("the port must be 1 to 65534, not %d", o.port)
	}
	for _, key := range []string{"stack", "arch", "code", "sqsKeys"} {
		if _, given := o.settings[key]; given {
			return o, fmt.Errorf("remove the setting %s from CONTEXT: this command sets it itself", key)
		}
	}
	return o, nil
}
