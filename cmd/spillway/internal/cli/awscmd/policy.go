package awscmd

import (
	"context"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/aws/policy"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// PolicyCommand returns `spillway policy`.
func PolicyCommand(env *app.Env) *cobra.Command {
	var at stackFlags
	var request policy.Request
	var apiARN string
	c := &cobra.Command{
		Use:   "policy RIGHT NAME...",
		Short: "Print the IAM policies that give a role a right on some topics",
		Long: `Print the IAM policies that give a role a right on some topics, as the CDK construct's Grant does. It changes
nothing. The policies apply at API Gateway, and not at a function URL.

RIGHT is send, produce, consume, read, monitor, operate or admin, or several of them separated by commas. NAME is a
topic or link, a prefix such as 'shop.*', or '*' for all. Give all names of a right in one command.

For the exact names of job queues, RIGHT can also be submit or work. submit allows submitting jobs, and their
status, cancel, retry and result. work allows what a worker does.

IAM's wildcards also match slashes, so most policies come with records in Parameter Store, by which the functions
reject the other routes. Deploy those too, in the stack's account and region, and before the policies.

The format json reads the stack, unless --api-arn is given. The other formats refer to the stack's export
STACK-ApiId, so they need neither credentials nor an existing stack. --role depends on the format:

  json                 the name of the IAM role
  terraform            the name of the aws_iam_role resource
  cloudformation, sam  the logical ID of the role, which is WorkerRole for the SAM function Worker
  typescript           none: the printed CDK function takes the role as an argument`,
		Example: `  spillway policy send orders --role checkout
  spillway policy produce,consume 'shop.*' --format terraform --role worker >spillway.tf
  spillway policy consume orders returns --format sam --role WorkerRole
  spillway policy submit,work videos --role media
  spillway policy monitor '*' --format typescript --stack Staging >spillway-grant.ts`,
		RunE: func(c *cobra.Command, args []string) error {
			for right := range strings.SplitSeq(args[0], ",") {
				request.Rights = append(request.Rights, httpapi.Right(right))
			}
			request.Names, request.Stack = args[1:], at.name
			return runPolicy(c.Context(), env, request, at.region, apiARN)
		},
	}
	at.register(c)
	fs := c.Flags()
	fs.StringVar(&request.Format, "format", policy.JSON, "json, terraform, cloudformation, sam or typescript")
	fs.StringVar(&request.Role, "role", "", "`name` of the role, as the format refers to it")
	fs.StringVar(&apiARN, "api-arn", "", "`ARN` of the API instead of --stack: arn:aws:execute-api:REGION:ACCOUNT:ID")
	return c
}

func runPolicy(ctx context.Context, env *app.Env, request policy.Request, region, apiARN string) (err error) {
	if err := request.Validate(); err != nil {
		return exit.Usagef("%v", err)
	}
	switch {
	case apiARN != "":
		if request.API, err = policy.ParseAPI(apiARN); err != nil {
			return exit.Usagef("--api-arn: %v", err)
		}
	case request.Format == policy.JSON:
		d, _, err := newDeployer(ctx, env, region, "")
		if err != nil {
			return err
		}
		if request.API, err = d.API(ctx, request.Stack); err != nil {
			return err
		}
	}
	text, err := request.Text()
	if err != nil {
		return exit.Usagef("%v", err)
	}
	_, err = io.WriteString(env.Stdout, text)
	return err
}
