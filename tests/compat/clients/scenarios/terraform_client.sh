# Terraform's AWS provider: creates buckets that are public by policy and by ACL, with versioning,
# lifecycle rules, CORS and tags. It checks that a second plan is empty, and then destroys them.
set -Eeuo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND" >&2' ERR
cd "$SOS_WORK"
export TF_IN_AUTOMATION=1 TF_INPUT=0 TF_VAR_endpoint="$SOS_ENDPOINT" TF_VAR_bucket="$SOS_BUCKET"
cat > main.tf <<'TF'
terraform {
  required_providers { aws = { source = "hashicorp/aws", version = "~> 6.0" } }
}
variable "endpoint" {}
variable "bucket" {}
provider "aws" {
  endpoints {
    iam = var.endpoint
    sts = var.endpoint
    s3  = var.endpoint
    # The provider puts the account's number in front of this host, so these calls use the proxy.
    s3control = "${split(":", var.endpoint)[0]}://s3.sos.test"
  }
  http_proxy                  = replace(var.endpoint, "https:", "http:")
  https_proxy                 = replace(var.endpoint, "https:", "http:")
  s3_use_path_style           = true
  skip_metadata_api_check     = true
  skip_region_validation      = true
}
resource "aws_s3_bucket" "site" {
  bucket        = var.bucket
  force_destroy = true
  tags          = { team = "web" }
}
resource "aws_s3_bucket_public_access_block" "site" {
  bucket                  = aws_s3_bucket.site.id
  block_public_acls       = true
  ignore_public_acls      = true
  block_public_policy     = false
  restrict_public_buckets = false
}
resource "aws_s3_bucket_policy" "site" {
  bucket     = aws_s3_bucket.site.id
  depends_on = [aws_s3_bucket_public_access_block.site]
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = "*"
      Action    = "s3:GetObject"
      Resource  = "${aws_s3_bucket.site.arn}/*"
    }]
  })
}
resource "aws_s3_bucket_versioning" "site" {
  bucket = aws_s3_bucket.site.id
  versioning_configuration { status = "Enabled" }
}
resource "aws_s3_bucket_cors_configuration" "site" {
  bucket = aws_s3_bucket.site.id
  cors_rule {
    allowed_methods = ["GET"]
    allowed_origins = ["*"]
  }
}
resource "aws_s3_bucket_lifecycle_configuration" "site" {
  bucket = aws_s3_bucket.site.id
  rule {
    id     = "old"
    status = "Enabled"
    filter { prefix = "logs/" }
    expiration { days = 30 }
  }
}
resource "aws_s3_object" "index" {
  bucket       = aws_s3_bucket.site.id
  key          = "index.html"
  content      = "for all"
  content_type = "text/html"
}
resource "aws_s3_bucket" "old" {
  bucket        = "${var.bucket}-old"
  force_destroy = true
}
resource "aws_s3_bucket_ownership_controls" "old" {
  bucket = aws_s3_bucket.old.id
  rule { object_ownership = "BucketOwnerPreferred" }
}
resource "aws_s3_bucket_public_access_block" "old" {
  bucket = aws_s3_bucket.old.id
}
resource "aws_s3_bucket_acl" "old" {
  bucket     = aws_s3_bucket.old.id
  acl        = "public-read"
  depends_on = [aws_s3_bucket_ownership_controls.old, aws_s3_bucket_public_access_block.old]
}
TF
plugins=$(dirname "$(command -v tofu)")/../plugins # The pinned provider is installed with OpenTofu.
terraform init -no-color -plugin-dir="$plugins" > init.log || { tail -5 init.log >&2; exit 1; }
terraform apply -no-color -auto-approve > apply.log 2>&1 || { grep -A4 Error apply.log >&2; exit 1; }
test "$(curl -sf --retry 9 --retry-all-errors "$SOS_ENDPOINT/$SOS_BUCKET/index.html")" = "for all"
curl -sf --retry 9 --retry-all-errors "$SOS_ENDPOINT/$SOS_BUCKET-old" > /dev/null
terraform plan -no-color -detailed-exitcode > plan.log 2>&1 || { grep -v Refreshing plan.log | head -40 >&2; exit 1; }
terraform destroy -no-color -auto-approve > destroy.log 2>&1 || { grep -A4 Error destroy.log >&2; exit 1; }
terraform version | sed -n 's/^Terraform v//p' | head -1
