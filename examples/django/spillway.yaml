outbox-prefix: shop.
topics:
  shop.mail.dead: {}
  shop.mail:
    max-delay: 90d # the default is 15 minutes
    subscriptions:
      send:
        max-deliveries: 5
        dead-letter-topic: shop.mail.dead
        rate-limit-per-key: 10/h
        rate-burst-per-key: 5
