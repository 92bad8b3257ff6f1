package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/regions"
	"github.com/spillway-mq/spillway/internal/lib/prompt"
	"github.com/spillway-mq/spillway/internal/server/adoption"
)

// deployment holds the inputs of one deploy or destroy command.
type deployment struct {
	account *deployed.Account
	region  string
	stack   *deployed.Stack
	given   map[string]string
	// replace names a table that the stack is allowed to stop using.
	replace string
	// endRestoreWindow and dropKeys confirm in advance that the stack may lose its restore window, or a previous KMS key.
	// Otherwise the user is asked at terminal, which is nil if standard input is not a terminal.
	endRestoreWindow, dropKeys bool
	terminal                   io.Reader
	// awsEndpoint is the emulator that replaces AWS, or nil.
	awsEndpoint *string
	// bootstrap runs `cdk bootstrap` first. cdkArgs holds extra arguments for the CDK.
	bootstrap bool
	cdkArgs   []string
	w         io.Writer
	// command runs a program in the module's folder.
	command func(ctx context.Context, name string, args ...string) error
}

func (d *deployment) deploy(ctx context.Context) error {
	settings, err := d.stack.Next(d.given, d.replace)
	if err != nil {
		return err
	}
	warmingNotice, err := d.account.PlanWarming(ctx, d.stack, settings)
	if err != nil {
		return err
	}
	if d.stack.Table != "" {
		d.printf("%s is deployed, with table %s and bucket %s\nits settings: %s", d.stack.Name, d.stack.Table, d.stack.Bucket, orDefaults(d.stack.Settings))
	}
	if err := regions.CheckDeployment(d.region, settings, d.stack.Outputs, "-c functionUrls=false"); err != nil {
		return err
	}
	storeSwitch, err := adoption.Plan(ctx, d.account, d.stack, settings)
	if err != nil {
		return err
	}
	keys, err := d.account.PlanKeys(ctx, d.stack, settings)
	if err != nil {
		return err
	}
	d.printf("deploying with: %s", orDefaults(settings))
	d.printLines(storeSwitch.Notices)
	d.printLines(keys.Notices)
	d.printLines(warmingNotice)
	d.printLines(deployed.Tradeoffs(settings))
	if d.stack.CDKRoleArguments(d.cdkArgs) != nil {
		d.printf("the stack keeps its service role %s, so the CDK's deployment role needs iam:PassRole for it; CDK_ARGS='--role-arn ARN' selects another", d.stack.Role)
	}
	if loss := d.stack.RestoreLoss(settings); loss != "" && !d.endRestoreWindow {
		if err := d.confirm(ctx, loss, "-end-restore-window"); err != nil {
			return err
		}
	}
	if keys.Loss != "" && !d.dropKeys {
		if err := d.confirm(ctx, keys.Loss, "-drop-kms-keys"); err != nil {
			return err
		}
	}
	if err := d.build(ctx, settings["arch"]); err != nil {
		return err
	}
	if d.bootstrap {
		if err := d.command(ctx, "tools/cdk", slices.Concat([]string{"bootstrap"}, cdkContext(settings))...); err != nil {
			return fmt.Errorf("cdk bootstrap: %w", err)
		}
	}
	for i, update := range keys.Updates {
		if i > 0 {
			// The CDK also succeeds if it executes no change set.
			if !slices.Equal(deployed.Keys(d.stack.Settings), deployed.Keys(update)) {
				return errors.New("the KMS key was not switched, because the first update was not executed: run the same command once it is")
			}
			d.printf("switching the KMS key")
			storeSwitch = new(adoption.Switch) // the first update has completed it
		}
		if err := d.update(ctx, update, storeSwitch); err != nil {
			return err
		}
	}
	if advice := deployed.URLAdvice(d.stack.Outputs); advice != nil || d.awsEndpoint != nil {
		d.printLines(append(advice, "  "+deployed.ExportCommand(d.stack.Outputs, d.awsEndpoint)))
	}
	return nil
}

func cdkContext(settings map[string]string) (args []string) {
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		args = append(args, "-c", key+"="+settings[key])
	}
	return args
}

// update runs `cdk deploy` once, and reads the stack again.
func (d *deployment) update(ctx context.Context, settings map[string]string, storeSwitch *adoption.Switch) (err error) {
	progress := func(line string) { d.printf("%s", line) }
	if err := storeSwitch.Prepare(ctx, progress); err != nil {
		return err
	}
	if err := d.command(ctx, "tools/cdk", slices.Concat([]string{"deploy"}, cdkContext(settings), d.stack.CDKArguments(d.cdkArgs), d.cdkArgs)...); err != nil {
		table, cleanupErr := d.account.DeleteLeftoverTable(ctx, d.stack.Name)
		if table != "" {
			d.printf("deleted the table %s of the stack that could not be created", table)
		}
		return errors.Join(fmt.Errorf("cdk deploy: %w", err), cleanupErr)
	}
	if d.stack, err = d.account.Read(ctx, d.stack.Name); err != nil {
		return err
	}
	return errors.Join(storeSwitch.Complete(ctx, d.stack.Table, progress), d.account.SecureBucket(ctx, d.stack))
}

// confirm asks whether a loss is acceptable. Without a terminal, it returns an error that names the flag.
func (d *deployment) confirm(ctx context.Context, loss, flag string) error {
	if d.terminal == nil {
		return fmt.Errorf("this would %s; confirm it with %s, which make takes in CONTEXT", loss, flag)
	}
	return prompt.Confirm(ctx, d.terminal, d.w, loss)
}

// destroy removes the stack. It deletes messages only if it is given data=destroy.
func (d *deployment) destroy(ctx context.Context) error {
	old := d.stack
	if d.given["data"] == "destroy" && old.Table != "" && old.Settings["table"] == "" { // the CDK never deletes an adopted bucket
		if err := d.account.CheckBucketDeletable(ctx, old.Table, old.Bucket); err != nil {
			return err
		}
	}
	if d.given["data"] == "destroy" && old.Settings["data"] != "destroy" && old.Table != "" {
		if err := d.deploy(ctx); err != nil { // the deployed template decides what is retained
			return err
		}
	}
	if d.given["data"] != "destroy" && old.Settings["data"] == "destroy" {
		return fmt.Errorf("the stack %s has data=destroy: all messages would be deleted with it. Confirm with -c data=destroy, "+
			"or deploy it with -c data=keep first", old.Name)
	}
	if err := d.build(ctx, old.Settings["arch"]); err != nil { // the CDK app needs the functions even to destroy the stack
		return err
	}
	if d.given["data"] != "destroy" {
		if err := d.account.RecordKeys(ctx, old); err != nil {
			d.printf("%v", err)
		}
	}
	args := []string{"destroy", "-c", "stack=" + old.Name, "-c", "code=" + d.given["code"]}
	if err := d.command(ctx, "tools/cdk", slices.Concat(args, old.CDKRoleArguments(d.cdkArgs), d.cdkArgs)...); err != nil {
		return fmt.Errorf("cdk destroy: %w", err)
	}
	now, err := d.account.Read(ctx, old.Name)
	if err != nil || now.Table != "" || old.Table == "" || d.given["data"] == "destroy" {
		return err // the stack still exists, or no data was retained
	}
	again := maps.Clone(old.Settings)
	again["bucket"], again["table"] = old.Bucket, old.Table
	if d.given["stack"] != "" {
		again["stack"] = old.Name
	}
	d.printf("All messages are kept, in the table %s and the bucket %s. To use them again:\n  %s", old.Table, old.Bucket, deployed.MakeRedeploy(again, old))
	logGroups, err := d.account.RetainedLogGroups(ctx, old.ID)
	d.printLines(deployed.RetainedLogsNotice(logGroups))
	return err
}

// build builds the functions, unless a folder of built ones is given.
func (d *deployment) build(ctx context.Context, arch string) error {
	if d.given["code"] != "" {
		return nil
	}
	d.printf("building the functions")
	if err := d.command(ctx, "go", "run", "./tools/functions", "-zip=false", "-arch", cmp.Or(arch, "arm64")); err != nil {
		return fmt.Errorf("build the functions: %w", err)
	}
	return nil
}

func (d *deployment) printf(format string, args ...any) {
	_, _ = fmt.Fprintf(d.w, format+"\n", args...) // progress output is best effort
}

func (d *deployment) printLines(lines []string) {
	for _, line := range lines {
		d.printf("%s", line)
	}
}

func orDefaults(settings map[string]string) string {
	return cmp.Or(deployed.Text(settings), "all at their defaults")
}
