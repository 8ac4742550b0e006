# The test adds the manual's provider block.
terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

variable "tags" { type = map(string) }
variable "key_arn" {}

resource "aws_s3_bucket" "tagged" {
  bucket = "tagged"
  tags   = var.tags
}

locals {
  encryption = {
    unnamed = { key = null, bucket_key = null }
    named   = { key = "sos", bucket_key = true }
    arn     = { key = var.key_arn, bucket_key = false }
  }
}

resource "aws_s3_bucket" "encrypted" {
  for_each = local.encryption
  bucket   = each.key
}

resource "aws_s3_bucket_server_side_encryption_configuration" "encrypted" {
  for_each = local.encryption
  bucket   = aws_s3_bucket.encrypted[each.key].id
  rule {
    apply_server_side_encryption_by_default {
      sse_algorithm     = "aws:kms"
      kms_master_key_id = each.value.key
    }
    bucket_key_enabled = each.value.bucket_key
  }
}

resource "aws_s3_object" "by_default" {
  for_each = local.encryption
  bucket   = aws_s3_bucket_server_side_encryption_configuration.encrypted[each.key].bucket
  key      = "file"
  content  = "data"
}

resource "aws_s3_object" "unnamed" {
  bucket                 = aws_s3_bucket.tagged.id
  key                    = "unnamed"
  content                = "data"
  server_side_encryption = "aws:kms"
}

resource "aws_s3_object" "named" {
  bucket                 = aws_s3_bucket.tagged.id
  key                    = "named"
  content                = "data"
  server_side_encryption = "aws:kms"
  kms_key_id             = var.key_arn
  bucket_key_enabled     = true
}
