package cloud

import "github.com/aws/aws-sdk-go-v2/aws"

// LongLived are the credentials that Open makes of a provider's.
func LongLived(p aws.CredentialsProvider) aws.CredentialsProvider {
	return &longLived{cache: aws.NewCredentialsCache(p)}
}
