"""Generates ``bridge/calls/services/aws_reads.toml`` from botocore's service models.

    python -m tests.architecture.aws_reads OLD/botocore NEW/botocore

Give several releases, because services change their protocols. An operation is taken if its name begins like a
read, its description says so too, and it takes no idempotency token. Read the diff: ``ACTING`` came from that.
"""

from __future__ import annotations

import gzip
import json
import re
import sys
from collections import defaultdict
from pathlib import Path
from textwrap import wrap

TARGET = Path(__file__).parents[2] / "bridge/calls/services/aws_reads.toml"
SERVICES = (
    "acm athena autoscaling batch bedrock-agent bedrock-agent-runtime bedrock-agentcore ce cloudformation "
    "cloudtrail cloudwatch codebuild codepipeline cognito-idp comprehend dynamodb dynamodbstreams ec2 ecr ecs "
    "elasticache elbv2 events firehose geo-places geo-routes glue iam kendra kinesis kms logs organizations polly "
    "pricing rds redshift-data rekognition resourcegroupstaggingapi s3vectors secretsmanager ses sesv2 sns sqs "
    "ssm stepfunctions textract transcribe translate xray"
)
NAMED_LIKE_A_READ = re.compile(r"(Batch|Admin)?(Get|List|Describe)[A-Z]")
DESCRIBED_AS_A_READ = re.compile(
    r"(?i)\b(get|list|describ|retriev|return|provid|display|show|obtain|fetch|view|quer|information about)"
)
FURTHER = {
    "bedrock-agent-runtime": "Rerank Retrieve",
    "bedrock-agentcore": "RetrieveMemoryRecords",
    "cloudtrail": "LookupEvents",
    "comprehend": "(Batch)?Detect.+ ClassifyDocument ContainsPiiEntities",
    "dynamodb": "Describe.+ Query Scan SearchVectors TransactGetItems",
    "geo-places": "Autocomplete (Reverse)?Geocode Search(Nearby|Text) Suggest",
    "geo-routes": "Calculate(Routes|RouteMatrix|Isolines)",
    "iam": "Simulate(Custom|Principal)Policy",
    "kendra": "Query Retrieve",
    "kms": "(De|En|ReEn)crypt Generate(DataKey.*|Mac|Random) Sign Verify(Mac)?",
    "logs": "FilterLogEvents",
    "polly": "SynthesizeSpeech",
    "rekognition": "CompareFaces Detect.+ RecognizeCelebrities Search(Faces|Users)(ByImage)?",
    "s3vectors": "QueryVectors",
    "secretsmanager": "GetRandomPassword",
    "textract": "Analyze(Document|Expense|ID) DetectDocumentText",
    "translate": "Translate(Text|Document)",
}
"""Reads and computations that store nothing, under other names."""
ACTING = re.compile(
    r"GetActivityTask"  # takes the task
    r"|GetUserAttributeVerificationCode"  # sends a message
    r"|GetFlowLogsIntegrationTemplate"  # writes to S3
    r"|GetSamplingTargets"  # reports statistics
    r"|BatchGetImage|GetDownloadUrlForLayer"  # a pull-through cache creates the repository
    r"|GetParametersForImport|GetDeployablePatchSnapshotForInstance|GetDelegationRequest|GetHumanReadableSummary"
    r"|Get(?!Authorization)\w*Token\w*|Get\w*Payment\w*|Get\w*(Url|Credentials)(?<!QueueUrl)"  # issue or use up
)


def is_read(service: str, name: str, model: dict) -> bool:
    operation = model["operations"][name]
    members = model["shapes"].get(operation.get("input", {}).get("shape"), {}).get("members", {})
    if ACTING.fullmatch(name) or any(each.get("idempotencyToken") for each in members.values()):
        return False
    text = re.sub(r"<(note|important)>.*?</\1>|<[^>]+>", "", operation.get("documentation", ""))
    is_further = any(re.fullmatch(each, name) for each in FURTHER.get(service, "").split())
    return is_further or bool(NAMED_LIKE_A_READ.match(name) and DESCRIBED_AS_A_READ.search(text[:200]))


def template(operation: dict) -> str:
    return re.sub(r"\{\w+\}", "*", operation["http"]["requestUri"]).rstrip("/")


def tables(releases: list[Path]) -> dict[str, dict[str, set[str]]]:
    reads, others = (defaultdict(lambda: defaultdict(set)) for _ in range(2))
    for release, service in ((each, service) for each in releases for service in SERVICES.split()):
        model = json.loads(
            gzip.decompress(max((release / "data" / service).glob("*/service-2.json.gz")).read_bytes())
        )
        about = model["metadata"]
        protocols = {about["protocol"], *about.get("protocols", ())}
        for name, operation in model["operations"].items():
            found = reads if is_read(service, name, model) else others
            if "targetPrefix" in about:
                found["by_target"][about["targetPrefix"].rpartition(".")[2]].add(name)
            if protocols & {"query", "ec2"} or "awsQueryCompatible" in about:
                found["by_version"][about["apiVersion"]].add(name)
            if "rest-json" in protocols and operation["http"]["method"] == "POST":
                found["by_path"][about.get("signingName", about["endpointPrefix"])].add(template(operation))
    for service, paths in reads["by_path"].items():  # a template must not cover the path of an action
        acting = others["by_path"][service]
        patterns = {each: re.escape(each).replace(r"\*", "[^/]+") for each in paths}
        paths -= {each for each in paths if any(re.fullmatch(patterns[each], other) for other in acting)}
    return reads


ABOUT = {
    "by_target": "The JSON and CBOR protocols: operations, by the last part of the service's `targetPrefix`.",
    "by_version": "The query protocols: the values of `Action`, by `Version`.",
    "by_path": "The REST protocols: the paths of POST requests, by signing name. `*` is one segment.",
}


def as_toml(found: dict[str, dict[str, set[str]]], versions: list[str]) -> str:
    lines = [
        f"# The AWS operations that change nothing, from the models of botocore {' and '.join(versions)}.",
        "# Generated by tests/architecture/aws_reads.py.",
    ]
    for table, about in ABOUT.items():
        lines += ["", f"# {about}", f"[{table}]"]
        for service, names in sorted(found[table].items()):
            rows = wrap(" ".join(sorted(names)), 107, break_on_hyphens=False, break_long_words=False)
            lines += [f'"{service}" = """', *(f"    {row}" for row in rows), '"""']
    return "\n".join([*lines, ""])


def main() -> None:
    releases = [*map(Path, sys.argv[1:])]
    versions = [re.search(r"__version__ = '(.+)'", (each / "__init__.py").read_text())[1] for each in releases]
    TARGET.write_text(as_toml(tables(releases), versions))


if __name__ == "__main__":
    main()
