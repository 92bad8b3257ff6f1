package deployed

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
)

// isLogGroup reports whether a resource of a stack is one of Spillway's log groups, and not one of another program.
func isLogGroup(resourceType, logicalID string) bool {
	return resourceType == LogGroupType && strings.HasPrefix(logicalID, standaloneID)
}

// RetainedLogGroups returns the sorted names of the log groups that CloudFormation has kept when an update or the deletion
// removed them from a stack. Only its ID finds a deleted stack.
func (a *Account) RetainedLogGroups(ctx context.Context, stackID string) (names []string, _ error) {
	pages := cloudformation.NewDescribeStackEventsPaginator(a.stacks, &cloudformation.DescribeStackEventsInput{StackName: &stackID})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, fmt.Errorf("find the retained log groups: %w", err)
		}
		for i := range page.StackEvents {
			e := &page.StackEvents[i]
			name := aws.ToString(e.PhysicalResourceId)
			if e.ResourceStatus == types.ResourceStatusDeleteSkipped && name != "" && isLogGroup(aws.ToString(e.ResourceType), aws.ToString(e.LogicalResourceId)) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// RetainedLogsNotice lists the log groups of a removed stack in lines of text. It returns nil if there are none.
func RetainedLogsNotice(names []string) []string {
	if len(names) == 0 {
		return nil
	}
	lines := []string{"These log groups are kept. Their events expire as before; `aws logs delete-log-group --log-group-name NAME` deletes one now."}
	for _, name := range names {
		lines = append(lines, "  "+name)
	}
	return lines
}
