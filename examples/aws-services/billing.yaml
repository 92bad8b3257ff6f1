AWSTemplateFormatVersion: "2010-09-09"
Description: A service that bills the orders of another service, and sends an invoice for each

Parameters:
  Spillway:
    Type: String
    Default: Spillway
    Description: The name of Spillway's stack
  Endpoint:
    Type: String
    Default: ""
    Description: The URL of Spillway's API, if it is not that stack's ApiUrl, as on an emulator
  MaxDeliveries:
    Type: Number
    Default: 2
    Description: How often an order is attempted before it moves to billing.failed

Conditions:
  HasEndpoint: !Not [!Equals [!Ref Endpoint, ""]]

Resources:
  Topics:
    Type: Custom::SpillwayDeclarations
    DependsOn: SpillwayMayInvokeBill
    Properties:
      ServiceToken:
        Fn::ImportValue: !Sub ${Spillway}-ProviderArn
      ServiceTimeout: 960
      # Removing this stack deletes its subscription and its two topics. It never deletes orders.
      DeleteData: true
      Declarations:
        topics:
          orders:
            existing: true
            subscriptions:
              billing:
                max-deliveries: !Ref MaxDeliveries
                dead-letter-topic: billing.failed
                backoff: 1s
                trigger:
                  function: !GetAtt Bill.Arn
                  call-timeout: 40s
          billing.failed:
            retention-age: 14d
          invoices:
            retention-age: 30d

  SpillwayMayInvokeBill:
    Type: AWS::Lambda::Permission
    Properties:
      Action: lambda:InvokeFunction
      FunctionName: !Ref Bill
      Principal:
        Fn::ImportValue: !Sub ${Spillway}-DispatcherRoleArn

  Bill:
    Type: AWS::Lambda::Function
    Properties:
      Runtime: python3.15
      Handler: index.handle
      Timeout: 30
      MemorySize: 256
      Role: !GetAtt BillRole.Arn
      Environment:
        Variables:
          SPILLWAY_ENDPOINT: !If
            - HasEndpoint
            - !Ref Endpoint
            - Fn::ImportValue: !Sub ${Spillway}-ApiUrl
      Code:
        ZipFile: |
          import base64
          import json
          import os
          from typing import Any
          from urllib.request import Request, urlopen

          from botocore.auth import SigV4Auth
          from botocore.awsrequest import AWSRequest
          from botocore.session import Session

          CREDENTIALS = Session().get_credentials()


          def handle(event: dict[str, Any], _context: object) -> dict[str, Any]:
              failures = []
              for record in event["Records"]:
                  try:
                      order = json.loads(body_of(record))
                      send("invoices", {"order": order["id"], "amount": order["total"]})
                  except (KeyError, ValueError, OSError) as error:
                      print(f"order {record['messageId']} failed: {error!r}")
                      failures.append({"itemIdentifier": record["messageId"]})
              return {"batchItemFailures": failures}


          def body_of(record: dict[str, Any]) -> bytes:
              """A binary body is in base64. A body over 3 MiB is not in the event, but in the bucket."""
              encoding = record["attributes"].get("SpillwayBodyEncoding")
              if encoding == "base64":
                  return base64.b64decode(record["body"])
              if encoding != "reference":
                  return record["body"].encode()
              at = json.loads(record["body"])
              last = at["offset"] + at["length"] - 1
              headers = {**at.get("headers", {}), "Range": f"bytes={at['offset']}-{last}"}
              with urlopen(Request(at["url"], headers=headers), timeout=10) as response:
                  return response.read()


          def send(topic: str, message: dict[str, Any]) -> None:
              url = f"{os.environ['SPILLWAY_ENDPOINT'].rstrip('/')}/v1/topics/{topic}/raw"
              request = AWSRequest("POST", url, data=json.dumps(message).encode(), headers={"Content-Type": "application/json"})
              SigV4Auth(CREDENTIALS, "execute-api", os.environ["AWS_REGION"]).add_auth(request)
              urlopen(Request(url, request.body, dict(request.headers)), timeout=10).close()

  BillRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: lambda.amazonaws.com}
            Action: sts:AssumeRole
      ManagedPolicyArns:
        - !Sub arn:${AWS::Partition}:iam::aws:policy/service-role/AWSLambdaBasicExecutionRole
      Policies:
        - PolicyName: send-invoices
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: execute-api:Invoke
                Resource: !Sub
                  - arn:${AWS::Partition}:execute-api:${AWS::Region}:${AWS::AccountId}:${ApiId}/$default/POST/v1/topics/invoices/raw
                  - ApiId:
                      Fn::ImportValue: !Sub ${Spillway}-ApiId
