#!/bin/sh
# Regenerate migrated/images/criu.binpb, CRIU's message definitions as a FileDescriptorSet, and its licence notice.
# Run it when the first version in omsetup/criu.sh changes. Needs protoc.
#
# Usage: sh setup/criu_messages.sh CRIU_SOURCE_DIRECTORY
set -eu
source=${1:?usage: sh setup/criu_messages.sh CRIU_SOURCE_DIRECTORY}/images
target=$(cd "$(dirname "$0")/../migrated/images" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

cp "$source"/*.proto "$work"
cp "$source/LICENSE" "$target/criu.binpb.LICENSE"
cd "$work"
rm rpc.proto # the protocol of libcriu, not an image
# File names need not be UTF-8, which the library requires of a string. Both types are encoded alike.
sed -Ei 's/\b(required|optional|repeated)(\s+)string\b/\1\2bytes/' ./*.proto
export LC_ALL=C # the order of the files
protoc --descriptor_set_out="$target/criu.binpb" ./*.proto
