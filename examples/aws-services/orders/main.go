// Command orders is the CDK app of a service that owns the topic orders. Its function checkout sends each order there, to
// be billed once the customer can no longer withdraw it.
package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

func main() {
	if err := synth(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func synth() error {
	defer jsii.Close()
	app := awscdk.NewApp(nil)
	// setting returns the value of `cdk deploy -c KEY=VALUE`.
	setting := func(key, otherwise string) string {
		if value := app.Node().TryGetContext(&key); value != nil {
			return fmt.Sprint(value)
		}
		return otherwise
	}
	stack := awscdk.NewStack(app, jsii.String("Orders"), nil)
	queue := spillway.Import(stack, "Queue", setting("spillway", "Spillway"))

	retention, err := time.ParseDuration(setting("retention", "168h"))
	if err != nil {
		return err
	}
	// Without DeleteData, the topic and its messages outlive this stack.
	queue.Declare(stack, "Topics", nil).Topic("orders", &spillway.TopicProps{RetentionAge: retention, MaxDelay: 24 * time.Hour})

	code, err := os.MkdirTemp("", "checkout-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(code) }()
	if err := buildCheckout(code); err != nil {
		return err
	}
	checkout := awslambda.NewFunction(stack, jsii.String("Checkout"), &awslambda.FunctionProps{
		Runtime: awslambda.Runtime_PROVIDED_AL2023(), Handler: jsii.String("bootstrap"), Code: awslambda.Code_FromAsset(&code, nil),
		Architecture: map[string]awslambda.Architecture{"amd64": awslambda.Architecture_X86_64(), "arm64": awslambda.Architecture_ARM_64()}[runtime.GOARCH],
		MemorySize:   jsii.Number(512), Timeout: awscdk.Duration_Seconds(jsii.Number(30)),
		Environment: &map[string]*string{"SPILLWAY_ENDPOINT": jsii.String(setting("endpoint", *queue.URL()))},
	})
	queue.Grant(checkout, httpapi.RightProduce, "orders")

	awscdk.NewCfnOutput(stack, jsii.String("CheckoutFunction"), &awscdk.CfnOutputProps{Value: checkout.FunctionName()})
	app.Synth(nil)
	return nil
}

// buildCheckout compiles the function for this machine's processor, so that an emulator can run it too.
func buildCheckout(dir string) error {
	//nolint:gosec // dir is a temporary folder
	build := exec.CommandContext(context.Background(), "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", filepath.Join(dir, "bootstrap"),
		"github.com/spillway-mq/spillway/examples/aws-services/orders/checkout")
	build.Env, build.Stderr = append(os.Environ(), "GOOS=linux", "CGO_ENABLED=0"), os.Stderr
	return build.Run()
}
