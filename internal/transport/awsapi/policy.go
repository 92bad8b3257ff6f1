package awsapi

import (
	"slices"
)

// Grant returns the policy statement that AddPermission adds.
func Grant(label string, accounts, actions []string, resource string) map[string]any {
	principals := make([]string, len(accounts))
	for i, account := range accounts {
		principals[i] = RootARN(account)
	}
	return map[string]any{
		"Sid": label, "Effect": "Allow", "Principal": map[string]any{"AWS": oneOrList(principals)},
		"Action": oneOrList(actions), "Resource": resource,
	}
}

// RootARN returns the principal that stands for an account.
func RootARN(account string) string { return "arn:aws:iam::" + account + ":root" }

// FindStatement returns the index of the policy statement with a label, or -1.
func FindStatement(statements []any, label string) int {
	return slices.IndexFunc(statements, func(s any) bool { return slices.Contains(ListIn(s, "Sid"), any(label)) })
}

// ListIn returns an object's member as a list, whether it is a list or a single value.
func ListIn(v any, name string) []any {
	o, _ := v.(map[string]any)
	if list, ok := o[name].([]any); ok || o[name] == nil {
		return list
	}
	return []any{o[name]}
}

func oneOrList(list []string) any {
	if len(list) == 1 {
		return list[0]
	}
	return list
}
