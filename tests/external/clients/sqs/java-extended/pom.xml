<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>spillway</groupId>
  <artifactId>sqs-extended-client</artifactId>
  <version>1</version>
  <dependencies>
    <!-- It pins the AWS SDK for Java v2. -->
    <dependency>
      <groupId>com.amazonaws</groupId>
      <artifactId>amazon-sqs-java-extended-client-lib</artifactId>
      <version>2.1.2</version>
    </dependency>
  </dependencies>
</project>
