# Topics, queues and subscriptions on a Spillway server. The credentials and the region come from the environment.

terraform {
  required_providers {
    aws = {
      source = "registry.terraform.io/hashicorp/aws"
    }
  }
}

variable "endpoint" {
  description = "The URL of the server."
  type        = string
}

variable "customized" {
  description = "Whether the optional settings are present. Changing it to false removes them in place."
  type        = bool
  default     = true
}

provider "aws" {
  skip_metadata_api_check = true

  endpoints {
    sns = var.endpoint
    sqs = var.endpoint
    sts = var.endpoint
    iam = var.endpoint
  }
}

resource "aws_sns_topic" "orders" {
  name              = "orders"
  display_name      = var.customized ? "Orders" : null
  kms_master_key_id = var.customized ? "alias/aws/sns" : null
  signature_version = var.customized ? 2 : 1
  tracing_config    = "PassThrough"
  tags              = var.customized ? { team = "shop", tier = "1" } : { team = "billing" }

  sqs_success_feedback_sample_rate = var.customized ? 50 : null

  delivery_policy = var.customized ? jsonencode({
    http = {
      defaultHealthyRetryPolicy = {
        minDelayTarget     = 5
        maxDelayTarget     = 60
        numRetries         = 10
        numMaxDelayRetries = 0
        numNoDelayRetries  = 0
        numMinDelayRetries = 0
        backoffFunction    = "exponential"
      }
      disableSubscriptionOverrides = false
    }
  }) : null
}

resource "aws_sns_topic_policy" "orders" {
  arn = aws_sns_topic.orders.arn
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = { Service = "s3.amazonaws.com" }
      Action    = "SNS:Publish"
      Resource  = aws_sns_topic.orders.arn
    }]
  })
}

resource "aws_sqs_queue" "orders" {
  name = "orders"
}

resource "aws_sqs_queue" "dead" {
  name = "orders-dead"
}

resource "aws_sns_topic_subscription" "orders" {
  topic_arn            = aws_sns_topic.orders.arn
  protocol             = "sqs"
  endpoint             = aws_sqs_queue.orders.arn
  raw_message_delivery = var.customized
  filter_policy_scope  = var.customized ? "MessageBody" : null
  filter_policy        = var.customized ? jsonencode({ order = { total = [{ numeric = [">", 100] }] } }) : null
  redrive_policy       = var.customized ? jsonencode({ deadLetterTargetArn = aws_sqs_queue.dead.arn }) : null
}

resource "aws_sns_topic" "steps" {
  name                        = "steps.fifo"
  fifo_topic                  = true
  content_based_deduplication = var.customized
}

resource "aws_sqs_queue" "steps" {
  name       = "steps.fifo"
  fifo_queue = true
}

resource "aws_sns_topic_subscription" "steps" {
  topic_arn     = aws_sns_topic.steps.arn
  protocol      = "sqs"
  endpoint      = aws_sqs_queue.steps.arn
  filter_policy = var.customized ? jsonencode({ color = ["red"] }) : null
}
