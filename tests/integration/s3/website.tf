terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

variable "endpoint" {}
variable "site" {}
variable "alias" {}
variable "error_key" { default = "404.html" }

provider "aws" {
  region                  = "us-east-1"
  skip_metadata_api_check = true
  s3_use_path_style       = true
  max_retries             = 2
  endpoints {
    iam = var.endpoint
    sts = var.endpoint
    s3  = var.endpoint
  }
}

resource "aws_s3_bucket_website_configuration" "site" {
  bucket = var.site
  index_document { suffix = "index.html" }
  error_document { key = var.error_key }
  routing_rule {
    condition { key_prefix_equals = "old/" }
    redirect { replace_key_prefix_with = "news/" }
  }
  routing_rule {
    condition {
      key_prefix_equals               = "news/"
      http_error_code_returned_equals = "404"
    }
    redirect {
      host_name          = "archive.localhost"
      protocol           = "https"
      http_redirect_code = "302"
      replace_key_with   = "search"
    }
  }
}

resource "aws_s3_bucket_website_configuration" "alias" {
  bucket = var.alias
  redirect_all_requests_to { host_name = "www.localhost" }
}
