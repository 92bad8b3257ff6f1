// Infra is the CDK app that deploys Spillway to AWS. The CDK's command line runs it; run directly it
// writes the template itself, needing nothing but Go and Node.js:
//
//	CDK_OUTDIR=out/cdk go run ./infra -c auth=jwt -c jwtIssuer=https://… -c jwtAudience=spillway
//
// With -release it writes the template of a release, whose settings are parameters (release.go).
//
// docs/reference/aws.md describes the settings, and what is deployed. The construct is infra/spillway.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"

	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

func main() {
	if err := run(os.Args[1:], os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "infra:", err)
		os.Exit(1)
	}
}

func run(args []string, stderr io.Writer) error {
	given, release, err := parse(args, stderr)
	if err != nil {
		return err
	}
	if _, err := exec.LookPath("node"); err != nil {
		return errors.New("the CDK requires Node.js, and there is no node in PATH; install Node.js 26 or newer")
	}
	defer jsii.Close()
	if release != "" {
		if err := os.Unsetenv("CDK_DEFAULT_REGION"); err != nil { // a release is for all regions
			return err
		}
		return writeRelease(given, release, stderr)
	}
	return synth(given, appOptions{Validate: true}, stderr)
}

// parse reads the settings given by flags, and the folder of a release.
func parse(args []string, stderr io.Writer) (given map[string]any, release string, err error) {
	given = make(map[string]any)
	flags := flag.NewFlagSet("infra", flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.Func("c", "a setting, `KEY=VALUE`; may be repeated. The CDK's command line has the same flag.",
		deployed.Flag(func(key, value string) { given[key] = value }))
	flags.StringVar(&release, "release", "", "write template.json to this `folder`, which has the functions' archives")
	if err := flags.Parse(args); err != nil {
		return nil, "", err
	}
	if flags.NArg() > 0 {
		return nil, "", fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	return given, release, nil
}
