package com.example.shop;

import io.eventuate.tram.events.common.DomainEvent;

public record OrderPlaced(long orderId, long totalCents) implements DomainEvent {}
