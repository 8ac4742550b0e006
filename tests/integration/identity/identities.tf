# One resource of each kind that SOS supports. `edition = 2` changes each of them in place.
terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

variable "endpoint" {}
variable "name" {}
variable "edition" { type = number }

provider "aws" {
  region                  = "us-east-1"
  skip_metadata_api_check = true
  max_retries             = 2
  endpoints {
    iam = var.endpoint
    sts = var.endpoint
    s3  = var.endpoint
  }
}

locals {
  tags   = { edition = var.edition, "only-in-${var.edition}" = "yes" }
  issuer = "127.0.0.1:1/${var.name}"
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = "s3:PutObject"
      Resource = "arn:aws:s3:::${var.name}/${var.edition} +%/$${aws:username}/*"
    }]
  })
}

resource "aws_iam_user" "app" {
  name          = var.name
  path          = "/apps/"
  force_destroy = true
  tags          = local.tags
}

resource "aws_iam_access_key" "app" {
  user = aws_iam_user.app.name
}

resource "aws_iam_access_key" "old" {
  user   = aws_iam_user.app.name
  status = var.edition == 1 ? "Active" : "Inactive"
}

resource "aws_iam_user_policy" "app" {
  user   = aws_iam_user.app.name
  policy = local.policy
}

resource "aws_iam_user_policy_attachment" "app" {
  user       = aws_iam_user.app.name
  policy_arn = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"
}

resource "aws_iam_policy" "writer" {
  name        = var.name
  path        = "/apps/"
  description = "Writes below the user's name"
  policy      = local.policy
  tags        = local.tags
}

resource "aws_iam_group" "team" {
  name = var.name
  path = "/edition-${var.edition}/"
}

resource "aws_iam_group_membership" "team" {
  name  = "members"
  group = aws_iam_group.team.name
  users = [aws_iam_user.app.name]
}

resource "aws_iam_group_policy" "team" {
  group  = aws_iam_group.team.name
  policy = local.policy
}

resource "aws_iam_policy_attachment" "writer" {
  name       = "writers"
  groups     = [aws_iam_group.team.name]
  roles      = [aws_iam_role.job.name]
  policy_arn = aws_iam_policy.writer.arn
}

resource "aws_iam_openid_connect_provider" "ci" {
  url            = "https://${local.issuer}"
  client_id_list = ["sos", "edition-${var.edition}"]
  tags           = local.tags
}

resource "aws_iam_role" "job" {
  name                 = var.name
  description          = "Edition ${var.edition}"
  max_session_duration = 3600 * var.edition
  tags                 = local.tags
  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Effect    = "Allow"
        Action    = "sts:AssumeRole"
        Principal = { AWS = aws_iam_user.app.arn }
      },
      {
        Effect    = "Allow"
        Action    = "sts:AssumeRoleWithWebIdentity"
        Principal = { Federated = aws_iam_openid_connect_provider.ci.arn }
        Condition = {
          StringEquals = {
            "${local.issuer}:aud" = "sos"
            "${local.issuer}:sub" = "job-${var.edition}"
          }
        }
      },
    ]
  })
}

resource "aws_iam_role_policy" "job" {
  role   = aws_iam_role.job.name
  policy = local.policy
}

output "key" {
  value     = { AccessKeyId = aws_iam_access_key.app.id, SecretAccessKey = aws_iam_access_key.app.secret }
  sensitive = true
}
