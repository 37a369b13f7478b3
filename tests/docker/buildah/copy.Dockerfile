FROM base
COPY . /all
COPY plain.txt /new/parents/renamed
COPY *.txt .hidden /many/
COPY tree /contents
COPY src/* /flattened/
COPY ["with space", "/json form/"]
COPY dir-link /followed
COPY file-link /followed/file
COPY other.txt /etc
COPY --chown=nobody:nobody tree /named
COPY --chown=7:8 --chmod=640 plain.txt /numeric
COPY plain.tar /not-unpacked/
ADD plain.tar packed.tgz packed.txz text.gz /unpacked/
WORKDIR /work
WORKDIR sub
COPY plain.txt .
COPY plain.txt ../up
