"""Creates the bucket `test` in an emulator: buckets.py azure|s3|locked ENDPOINT CA_FILE."""

import sys

import boto3
from azure.storage.blob import BlobServiceClient

kind, endpoint, ca_file = sys.argv[1:]
if kind == "azure":
    account = {"account_name": "acct", "account_key": "ZHVtbXlrZXk="}
    BlobServiceClient(endpoint, account, connection_verify=ca_file).create_container("test")
else:
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    s3 = boto3.client("s3", "us-east-1", endpoint_url=endpoint, verify=ca_file, **keys)
    s3.create_bucket(Bucket="test", ObjectLockEnabledForBucket=kind == "locked")
    if kind == "locked":
        rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
        s3.put_object_lock_configuration(Bucket="test", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule})
